# A server in C, as Redis and its like have it: one stage, checked sources, cleaned up in the same step.
FROM debian:bookworm-slim

# add our user and group first to make sure their IDs get assigned consistently
RUN set -eux; \
	groupadd -r -g 999 cached; \
	useradd -r -g cached -u 999 cached

ENV CACHED_VERSION 7.2.4
ENV CACHED_DOWNLOAD_URL=http://download.lan/cached-${CACHED_VERSION}.tar.gz \
    CACHED_DOWNLOAD_SHA=8d104c26a154b29fd67d6568b4f375212212ad41e0c2caa3d66480e78dbd3b59

RUN set -eux; \
	\
	savedAptMark="$(apt-mark showmanual)"; \
	apt-get update; \
	apt-get install -y --no-install-recommends \
		ca-certificates \
# for the archive
		wget \
		gcc \
		make \
	; \
	rm -rf /var/lib/apt/lists/*; \
	\
	wget -O cached.tar.gz "$CACHED_DOWNLOAD_URL"; \
	echo "$CACHED_DOWNLOAD_SHA *cached.tar.gz" | sha256sum -c -; \
	make -C /usr/src/cached -j "$(nproc)" all

RUN mkdir /data && chown cached:cached /data
VOLUME /data
WORKDIR /data

COPY docker-entrypoint.sh /usr/local/bin/
ENTRYPOINT ["docker-entrypoint.sh"]

EXPOSE 6379
CMD ["cached-server"]
