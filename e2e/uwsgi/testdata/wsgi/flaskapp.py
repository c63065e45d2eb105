import os

from flask import Flask, request, url_for
from only_in_venv import GREETING

app = Flask(__name__)


@app.route("/hello/<name>")
def hello(name):
    url = url_for("hello", name=name, _external=True)
    return "%s %s from %s at %s in %s" % (GREETING, name, request.remote_addr, url, os.environ["STAGE"])


@app.route("/upload", methods=["POST"])
def upload():
    return str(len(request.get_data()))
