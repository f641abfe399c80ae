from django.db.models import F

from .celery import app
from .models import Order, Product


@app.task
def pack(order_id):
    Order.objects.filter(pk=order_id).update(packed=True)


@app.task
def restock():
    Product.objects.filter(stock__lt=10).update(stock=F("stock") + 1)
