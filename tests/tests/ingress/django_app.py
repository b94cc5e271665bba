"""A Django site with the usual production settings. Its import fails without SECRET_KEY."""

import os
import time

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

time.sleep(float(os.environ.get("IMPORT_SECONDS", 0)))

settings.configure(
    ALLOWED_HOSTS=["shop.lan"],
    MIDDLEWARE=["django.middleware.security.SecurityMiddleware", "django.middleware.common.CommonMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY=os.environ["SECRET_KEY"],
    SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
    SECURE_SSL_REDIRECT=True,
)
urlpatterns = [
    path("", lambda request: HttpResponse(f"version {os.environ['VERSION']}")),
    path("up", lambda request: HttpResponse()),
]
application = get_wsgi_application()
