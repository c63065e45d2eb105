"""An application that uses the cache while it loads, beside code that probes for uWSGI."""
import warnings

import cohort
import sentry_sdk
import uwsgi

try:
    import uwsgidecorators
except ImportError:
    pass

with warnings.catch_warnings():
    warnings.filterwarnings("error", "(?s).*uwsgi")
    sentry_sdk.init(default_integrations=False, auto_enabling_integrations=False, dsn="http://key@127.0.0.1:1/1")

assert uwsgi.Unavailable is cohort.Unavailable
assert uwsgi.cache_inc("loaded")


def application(env, start):
    start("200 OK", [])
    return [b"%r" % uwsgi.cache_inc("visits")]
