"""Prints the result of each call, through uWSGI's own module or through cohort's."""
import sys
import time

if "uwsgi" in sys.modules:
    import uwsgi as module
else:
    import cohort as module

CALLS = r'''
cache_get("a"); cache_exists("a"); cache_del("a"); cache_num("a")
cache_set("a", "x"); cache_set("a", "y"); cache_get(b"a"); cache_exists("a"); cache_num("a")
cache_update("a", b"\0\xff"); cache_get("a"); cache_update("new", "\u00e9"); cache_get("new")
cache_update("a", "12345678"); cache_get("a"); cache_num("a"); cache_del("a"); cache_get("a")
cache_set("\u00e9", "1"); cache_get(b"\xc3\xa9"); cache_get(b"\xe9")
cache_set(b"\xff", "1"); cache_set(b"\xfe", "2"); cache_get(b"\xff"); cache_get(b"\xfe"); cache_get("\ufffd")
cache_inc(b"\x80\0"); cache_num(b"\x80\0"); cache_num(b"\x80"); cache_del(b"\xff"); cache_exists(b"\xff")
cache_set("x\0y", "1"); cache_get("x"); cache_get("x\0y"); cache_get("\udcff")
cache_inc("n"); cache_get("n"); cache_inc("n", 5); cache_mul("n"); cache_num("n"); cache_div("n"); cache_num("n")
cache_inc("n", 0); cache_num("n"); cache_set("n", "x"); cache_dec("n", 13); cache_div("n", 2); cache_num("n"); cache_get("n")
cache_div("n", 0); cache_num("n"); cache_get("n"); cache_exists("n"); cache_update("n", "x"); cache_get("n")
cache_dec("d"); cache_num("d"); cache_mul("m", 3); cache_get("m"); cache_div("v", 3); cache_get("v"); cache_div("w", 0); cache_get("w")
cache_inc("max", 2**63 - 1); cache_num("max"); cache_inc("max", True); cache_num("max")
cache_inc("z", 2**63); cache_inc("z", 1.5); cache_inc("z", "1"); cache_inc("z", None); cache_exists("z")
cache_set("", "x"); cache_get(""); cache_exists(""); cache_inc(""); cache_num(""); cache_del("")
cache_set("e", ""); cache_update("e", ""); cache_get("e")
cache_set("k" * 2048, "x"); cache_set("k" * 2049, "x"); cache_get("k" * 2049); cache_get("k" * 5000)
cache_set("b", "x" * 65); cache_set("b", "x" * 3000000); cache_set("b", "x" * 64); cache_update("b", "y" * 65); cache_get("b")
cache_set("t", 1); cache_set("t", bytearray(b"x")); cache_set(1, "x"); cache_get(None); cache_set("t", "x", 1.5); cache_get()
cache_get("b", None); cache_get("b", b"one"); cache_get("b", ""); cache_get("b", "one"); cache_get("b", "two")
cache_set("b", "2", 0, "two"); cache_get("b", "two"); cache_inc("c", 3, 0, "two"); cache_num("c", "two"); cache_num("c")
cache_del("b", "two"); cache_exists("b"); cache_clear("two"); cache_exists("c", "two"); cache_exists("b")
cache_get("b", "no"); cache_num("b", "no"); cache_set("b", "x", 0, "no"); cache_inc("b", 1, 0, "no"); cache_del("b", "no"); cache_clear("no")
i_am_the_lord("no"); i_am_the_lord(b"no")
cache_set("short", "x", 2); cache_get("short"); cache_set("long", "x", 2**40); cache_set("past", "x", -1)
cache_inc("window", 1, 2); cache_inc("window", 1, 600); cache_inc("forever"); cache_inc("forever", 1, 2)
cache_set("renewed", "x", 2); cache_update("renewed", "y", 600); cache_set("kept", "x", 2); cache_update("kept", "y")
wait_until_missing("short", "window", "past"); cache_get("long"); cache_num("forever"); cache_get("renewed"); cache_get("kept")
cache_set("short", "again"); cache_inc("window"); cache_num("window")
'''


def wait_until_missing(*keys):
    deadline = time.monotonic() + 15
    while any(map(module.cache_exists, keys)) and time.monotonic() < deadline:
        time.sleep(0.1)
    time.sleep(1.2)  # the items that were stored later would have expired too
    return [module.cache_exists(key) for key in keys]


for call in CALLS.strip().replace("\n", "; ").split("; "):
    try:
        result = repr(eval(call, dict(vars(module), wait_until_missing=wait_until_missing)))
    except Exception as error:
        result = type(error).__name__
    sys.stdout.write("call %s = %s\n" % (call, result))
    sys.stdout.flush()
