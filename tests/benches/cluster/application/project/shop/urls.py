"""The only page. It fails until the database is up and migrated."""

from django.http import HttpResponse
from django.urls import path

from shop.models import Product

# The benchmark's one-line change replaces this text.
RELEASE = "first release"


def index(request):
    return HttpResponse(f"{RELEASE}: {Product.objects.count()} products\n")


urlpatterns = [path("", index)]
