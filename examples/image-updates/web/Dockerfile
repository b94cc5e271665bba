FROM python
ARG VERSION=1
WORKDIR /site
RUN echo "version $VERSION" >index.html
CMD ["python3", "-m", "http.server", "8000"]
