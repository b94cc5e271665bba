# check=skip=MaintainerDeprecated;error=true
FROM debian
MAINTAINER me
CMD a
