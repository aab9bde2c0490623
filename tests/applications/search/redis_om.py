"""Redis OM queries hash and JSON models right after saving them."""

import sys

from redis import Redis
from redis_om import Field, HashModel, JsonModel, Migrator

from applications import work

CUSTOMERS = 300 * work.SCALE
CLIENT = Redis.from_url(work.URL, decode_responses=True)


class Customer(HashModel, index=True):
    email: str = Field(index=True)
    age: int = Field(index=True, sortable=True)

    class Meta:
        database = CLIENT


class Order(JsonModel, index=True):
    customer: str = Field(index=True)
    items: list[str] = Field(index=True)
    note: str = Field(index=True, full_text_search=True)

    class Meta:
        database = CLIENT


def main() -> None:
    Migrator(conn=CLIENT).run()
    for number in range(CUSTOMERS):
        customer = Customer(email=f"c-{number}@example.com", age=number).save()
        order = Order(customer=customer.pk, items=["tea", f"cup {number}"], note=f"ships in box{number}").save()
        found = (
            Customer.find(Customer.email == customer.email).first(),
            Customer.find(Customer.age >= number - 2).sort_by("-age").first(),
            Order.find((Order.items << [f"cup {number}"]) & (Order.note % f"box{number}")).first(),
            Order.find(Order.items << ["tea"]).count(),
        )
        if found != (customer, customer, order, number + 1):
            sys.exit(f"after saving customer {number}, the queries found {found}")
        if number == 30:
            work.announce()
    print(f"{CUSTOMERS} customers and orders were found at once")
