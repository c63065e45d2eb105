"""Prints the headers of several decisions as JSON. The arguments are the function, the limit, the key and the count."""
import json
import sys

import cohort


def limit(name, key):
    return cohort.limit(name, key).headers


def reserve(name, key):
    try:
        with cohort.reserve(name, key) as r:
            return r.headers
    except cohort.Refused as refused:
        return refused.decision.headers


function, name, key, count = sys.argv[1:]
call = {"limit": limit, "reserve": reserve}[function]
print(json.dumps([call(name, key) for _ in range(int(count))]))
