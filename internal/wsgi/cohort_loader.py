"""The WSGI entry point of an application that cohort manages. The node overwrites this file when it starts.

It imports the applications that COHORT_WSGI lists, and passes each request to the one that the gateway selected.
"""
import base64
import glob
import importlib
import importlib.machinery
import importlib.util
import json
import os
import re
import site
import struct
import sys

import cohort_client


def _use_virtualenv(home):
    """Puts the packages of a virtualenv first on sys.path, unless the server already runs in it."""
    packages = os.path.join(os.path.abspath(home), "lib", "python%d.%d" % sys.version_info[:2], "site-packages")
    if os.path.realpath(packages) in map(os.path.realpath, sys.path):
        return
    if not os.path.isdir(packages):
        raise RuntimeError(
            "virtualenv %s has no packages for Python %d.%d, which the server uses; install the server in it: %s install gunicorn"
            % (home, sys.version_info[0], sys.version_info[1], os.path.join(home, "bin", "pip"))
        )
    before = list(sys.path)
    site.addsitedir(packages)
    sys.path[:] = [entry for entry in sys.path if entry not in before] + before


def _import_file(path):
    name = "uwsgi_file_" + re.sub(r"[./]", "_", re.sub(r"\.py$", "", path))  # the name that uWSGI gives it
    if name not in sys.modules:
        loader = importlib.machinery.SourceFileLoader(name, os.path.abspath(path))
        module = importlib.util.module_from_spec(importlib.util.spec_from_loader(name, loader))
        sys.modules[name] = module
        # Bypass the bytecode cache, which misses an edit that keeps the size within the same second.
        exec(loader.source_to_code(loader.get_data(loader.path), loader.path), vars(module))
    return sys.modules[name]


def _load(settings):
    """Returns the applications by mount prefix."""
    if settings.get("virtualenv"):
        _use_virtualenv(settings["virtualenv"])
    cohort_client._install_as_uwsgi()
    here = os.path.dirname(os.path.abspath(__file__))
    sys.path[:] = [entry for entry in sys.path if os.path.abspath(entry) != here] + [here]  # never hide an application's module
    sys.path.insert(0, os.getcwd())
    for pattern in settings.get("pythonpath", ()):
        for entry in sorted(glob.glob(pattern)) or [pattern]:
            sys.path.insert(0, os.path.abspath(entry))
    sys.argv = sys.argv[:1] + settings.get("argv", [])
    for name in settings.get("imports", ()):
        if "/" in name or name.endswith(".py"):
            _import_file(name)
        else:
            importlib.import_module(name)

    apps = {}
    for mount in settings["mounts"]:
        if "file" in mount:
            module = _import_file(mount["file"])
        else:
            module = importlib.import_module(mount["module"].replace("/", "."))
        expression = mount.get("callable", settings["callable"])
        name = re.match(r"\w+", expression).group()
        if not hasattr(module, name):
            raise RuntimeError(
                "%s does not define %r; set callable to the name of the application" % (mount.get("file") or mount["module"], name)
            )
        apps[mount["prefix"]] = eval(expression, {name: getattr(module, name)}, vars(module))
    return apps


def _decode_vars(header):
    """Returns the variables in a Cohort-Vars header, which is a uwsgi packet in base64."""
    packet, at, fields = base64.b64decode(header), 4, []
    while at < len(packet):
        (size,) = struct.unpack_from("<H", packet, at)
        fields.append(packet[at + 2 : at + 2 + size].decode("latin-1"))
        at += 2 + size
    return zip(fields[::2], fields[1::2])


def application(environ, start_response):
    if "COHORT_MOUNT" not in environ:  # the request arrived over HTTP
        variables = _decode_vars(environ["HTTP_COHORT_VARS"])
        for name in [name for name in environ if "." not in name and name != "SERVER_SOFTWARE"]:
            del environ[name]
        environ.update(variables)
    # Both servers would take the scheme from an X-Forwarded-Proto header of any client.
    environ["wsgi.url_scheme"] = environ.pop("COHORT_SCHEME")
    environ.setdefault("SCRIPT_NAME", "")
    app = _apps.get(environ.pop("COHORT_MOUNT").rstrip("/"))
    if app is None:  # a reload added the mount, and this server is about to be replaced
        start_response("503 Service Unavailable", [("Content-Length", "0"), ("Retry-After", "1")])
        return []
    return app(environ, start_response)


_apps = _load(json.loads(os.environ["COHORT_WSGI"]))
