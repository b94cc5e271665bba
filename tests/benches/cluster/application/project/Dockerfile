# The base image is "webapp" of examples/images/pack.sh: Python and the application's libraries.
ARG REGISTRY=192.0.2.14:5998
FROM ${REGISTRY}/webapp
WORKDIR /app
ENV DJANGO_SETTINGS_MODULE=shop.settings
COPY shop shop
RUN python3 -m django collectstatic --noinput
USER www-data
CMD ["gunicorn", "--bind=:8000", "--workers=2", "django.core.wsgi:get_wsgi_application()"]
