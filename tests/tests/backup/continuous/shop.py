"""A Django site with orders in PostgreSQL. As a script, it creates its table if that is missing."""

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
            "PASSWORD": "db",
            "CONN_MAX_AGE": None,
        }
    },
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    ROOT_URLCONF=__name__,
    SECRET_KEY="test",
)
application = get_wsgi_application()


class Order(models.Model):
    class Meta:
        app_label = "shop"


def orders(request):
    """POST returns the number of a new order, DELETE deletes all, and GET lists their numbers."""
    if request.method == "POST":
        return HttpResponse(Order.objects.create().pk)
    if request.method == "DELETE":
        Order.objects.all().delete()
    return HttpResponse(" ".join(str(order.pk) for order in Order.objects.order_by("pk")))


urlpatterns = [path("orders", orders)]

if __name__ == "__main__" and "shop_order" not in connection.introspection.table_names():
    with connection.schema_editor() as editor:
        editor.create_model(Order)
