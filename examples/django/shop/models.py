from django.db import models


class Product(models.Model):
    name = models.CharField(max_length=50, unique=True)
    stock = models.PositiveIntegerField(default=10)

    def __str__(self):
        return self.name


class Order(models.Model):
    product = models.ForeignKey(Product, models.PROTECT)
    placed = models.DateTimeField(auto_now_add=True)
    packed = models.BooleanField(default=False)

    def __str__(self):
        return f"Order {self.pk}"
