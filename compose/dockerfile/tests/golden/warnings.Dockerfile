ARG REGISTRY
FROM $REGISTRY/debian As Scratch
from --platform=linux/amd64 debian as build
FROM --platform=$TARGETPLATFORM debian AS build
MAINTAINER me <me@example.com>
ENV GITHUB_TOKEN=a TOKEN_FILE=b
ENV OLD way
WORKDIR app
RUN a \

  b
COPY .git debug.log app.c $LANGG/
expose 80/TCP 127.0.0.1:8080:80
CMD a
CMD ["b"]
# check=skip=JSONArgsRecommended
ENTRYPOINT a
