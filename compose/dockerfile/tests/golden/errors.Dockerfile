RUN too early
ARG =a
FROM a b
FROM a AS 1st
FROM --platfrom=linux/amd64 a
FROM a AS ok
RNU make
RUN []
RUN --mount=type=cahce,target=/a make
RUN --mount=type=bind,target=/a,sharing=locked make
RUN --mount=type=secret make
RUN --device=gpu make
RUN --network=bridge make
ENV A=b c
ENV A
COPY a
COPY --form=ok a /
COPY --from=$A a /
COPY --exclude=[ a /
COPY a <<EOF
EOF
CMD ["a", 1]
SHELL /bin/bash
HEALTHCHECK --interval=1 CMD a
HEALTHCHECK curl localhost
ONBUILD FROM a
ONBUILD RUNN a
WORKDIR
USER --x a
RUN <<EOF
never
ends
