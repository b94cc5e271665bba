"""A Django site with orders in PostgreSQL. As a script, it creates its table if that is missing."""

import os
import pathlib

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection, models
from django.http import HttpResponse
from django.urls import path

settings.configure(
    ALLOWED_HOSTS=["*"],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "HOST": "db",
            "NAME": "postgres",
            "USER": "postgres",
            "PASSWORD": os.environ["DB_PASSWORD"],
        }
    },
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    ROOT_URLCONF=__name__,
    SECRET_KEY=os.environ["SECRET_KEY"],
)
application = get_wsgi_application()


class Order(models.Model):
    item = models.TextField()

    class Meta:
        app_label = "shop"


def orders(request):
    """Lists the ordered items. POST first orders the item in its body."""
    if request.method == "POST":
        Order.objects.create(item=request.body.decode())
    return HttpResponse(" ".join(order.item for order in Order.objects.order_by("pk")))


urlpatterns = [
    path("orders", orders),
    path("version", lambda request: HttpResponse(pathlib.Path("version").read_text())),
    path("build", lambda request: HttpResponse(pathlib.Path("build").read_text())),
]

if __name__ == "__main__" and "shop_order" not in connection.introspection.table_names():
    with connection.schema_editor() as editor:
        editor.create_model(Order)
