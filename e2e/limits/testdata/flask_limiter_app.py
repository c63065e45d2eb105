"""An ordinary Flask-Limiter application. Usage: flask_limiter_app.py HTTP_ADDRESS MEMCACHED_ADDRESS LIMIT"""

import sys

from flask import Flask
from flask_limiter import Limiter
from flask_limiter.util import get_remote_address

address, memcached, limit = sys.argv[1:]
app = Flask(__name__)
limiter = Limiter(get_remote_address, app=app, storage_uri="memcached://" + memcached, headers_enabled=True)


@app.route("/")
@limiter.limit(limit + " per hour")
def index():
    return "ok"


host, port = address.split(":")
app.run(host=host, port=int(port), threaded=True)
