from django.db.models import F
from django.tasks import task

from .models import Order, Product


@task
def pack(order_id):
    Order.objects.filter(pk=order_id).update(packed=True)


@task
def restock(product_id):
    Product.objects.filter(pk=product_id).update(stock=F("stock") + 1)
