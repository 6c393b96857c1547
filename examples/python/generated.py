"""Puts, gets, transacts and locks through a client that openapi-python-client has generated."""

import os
import uuid
from io import BytesIO

from axon_client import Client
from axon_client.api.coordination import acquire_lock, release_lock
from axon_client.api.data import get_value, put_value, transact
from axon_client.models import (
    AddRequest,
    KeyRequest,
    LockRequest,
    OpRequestAdd,
    OpRequestGet,
    Problem,
    TxnRequest,
)
from axon_client.types import File

endpoint = os.environ.get("AXON_ENDPOINTS", "127.0.0.1:9000").split(",")[0]
client = Client(endpoint if "://" in endpoint else f"http://{endpoint}")

put_value.sync("shop/stock", client=client, body=File(BytesIO(b"41")))
print("get", get_value.sync("shop/stock", client=client).payload.read().decode())

missing = get_value.sync("shop/nothing", client=client)
if isinstance(missing, Problem):
    print("error", missing.code)

add = OpRequestAdd(AddRequest(key="shop/stock", amount=1))
get = OpRequestGet(KeyRequest(key="shop/stock"))
done = transact.sync(client=client, body=TxnRequest(success=[add, get]))
print("transact", done.results[1].get.kv.value)

request = {"client": client, "body": LockRequest(ttl=10), "idempotency_key": str(uuid.uuid4())}
lock = acquire_lock.sync("jobs/restock", **request)
again = acquire_lock.sync("jobs/restock", **request)
print("lock", "same" if again.token == lock.token else "other")
print("release", release_lock.sync("jobs/restock", client=client, token=lock.token).status)
