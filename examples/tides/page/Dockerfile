# Multi-stage build: the page generator is not part of the final image.
FROM python AS table
COPY table.py /
RUN python3 /table.py >/index.html

FROM nginx
COPY nginx.conf /etc/nginx/conf.d/tides.conf
COPY --from=table /index.html /usr/share/nginx/html/
