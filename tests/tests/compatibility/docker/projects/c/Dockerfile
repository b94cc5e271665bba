# A typical build of a C server such as redis, memcached or haproxy.
ARG BASE=debian
FROM gcc AS build
RUN set -eux; \
	apt-get update; \
	apt-get install -y --no-install-recommends \
# A comment within a command.
		libjansson-dev \
	; \
	rm -rf /var/lib/apt/lists/*
WORKDIR /usr/src/app
COPY Makefile ./
COPY src/*.c src/
ARG VERSION=1.2.3
RUN make -j "$(nproc)" VERSION="$VERSION" && make install DESTDIR=/out

FROM $BASE
RUN groupadd -r -g 999 app && useradd -r -g app -u 999 app
RUN apt-get update && apt-get install -y --no-install-recommends libjansson4 && rm -rf /var/lib/apt/lists/*
COPY --from=build /out/ /
RUN mkdir /data && chown app:app /data
VOLUME /data
WORKDIR /data
COPY entrypoint.sh /usr/local/bin/
USER app
ENTRYPOINT ["entrypoint.sh"]
STOPSIGNAL SIGQUIT
EXPOSE 6379 6379/udp
CMD ["app"]
