from datetime import timedelta

from django.contrib import messages
from django.core.cache import cache
from django.db import OperationalError, transaction
from django.db.models import F
from django.shortcuts import redirect, render
from django.utils import timezone
from django.views.decorators.http import require_POST

from .models import Order, Product
from .tasks import pack, restock


def index(request):
    sold = cache.get_or_set("sold", Order.objects.count, timeout=10)
    orders = Order.objects.filter(pk__in=request.session.get("orders", [])).select_related("product")
    context = {"products": Product.objects.all(), "orders": orders.order_by("-pk"), "sold": sold}
    return render(request, "index.html", context)


@require_POST
def buy(request, product_id):
    if order := place_order(product_id):
        request.session["orders"] = [*request.session.get("orders", [])[-9:], order.pk]
    else:
        messages.error(request, "That is sold out. More arrives within five seconds.")
    return redirect("index")


def place_order(product_id):
    """Returns a new order, or None if the product is sold out."""
    for attempts_left in (2, 1, 0):
        try:
            with transaction.atomic():
                if not Product.objects.filter(pk=product_id, stock__gt=0).update(stock=F("stock") - 1):
                    return None
                order = Order.objects.create(product_id=product_id)
                # The tasks are rows too, so they are committed together with the order, or not at all.
                pack.enqueue(order.pk)
                restock.using(run_after=timezone.now() + timedelta(seconds=5)).enqueue(product_id)
                return order
        except OperationalError as error:
            # The leader failed during the transaction, and another order got in before it could be replayed.
            if not (attempts_left and getattr(error.__cause__, "retryable", False)):
                raise
