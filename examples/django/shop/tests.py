from django.test import TestCase

from .models import Product
from .views import place_order


class OrderTests(TestCase):
    def test_the_last_item_is_sold_once(self):
        product = Product.objects.create(name="Mate", stock=1)
        assert place_order(product.pk).product == product
        assert place_order(product.pk) is None
