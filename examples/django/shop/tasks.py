from django.db.models import F

from .models import Order, Product

try:
    from django.tasks import task
except ImportError:  # Django 5.2
    from django_tasks import task


@task
def pack(order_id):
    Order.objects.filter(pk=order_id).update(packed=True)


@task
def restock(product_id):
    Product.objects.filter(pk=product_id).update(stock=F("stock") + 1)
