// Package conformance compares cohort with uWSGI, request by request: each file in cases is a configuration, requests,
// and what the real uWSGI 2.0.21 answered. The test (go test -tags integration ./e2e/conformance) runs each against the
// cohort binary, and against uwsgi itself as a control.
//
// A case begins with "key: value" lines:
//
//	title, feature     what it shows
//	quirk              why uWSGI is odd here; such a case is for uwsgi alone
//	start: fail        the server must refuse the configuration
//	ini-name           path of the configuration; ini-suffix is put behind it on the command line
//
// Then come sections, each begun by a line "--- KIND ...". Blank lines at their end are layout.
//
//	--- ini                                the configuration
//	--- file PATH [mode=0755] [newline=no] [encoding=gzip|repeat] [count=N]
//	--- link PATH to=TARGET
//	--- request [wait=4s] [repeat=N]       lines of a request, a blank one, its body; or quoted Go strings, "..." xN to
//	                                       repeat one, and "pause 150ms". Each request has a connection of its own
//	--- expect                             of the last request
//	--- after                              of the whole log, and of files
//
// {dir} {port} {port2} (nobody listens there) {backend} (HTTP) and {ubackend} (the uwsgi protocol) are put in everywhere.
// Files are of 2020-01-01 00:00:00 UTC. What is expected is one line each:
//
//	status: HTTP/1.1 200 OK                "none" is a connection closed without a byte, "headerless" bytes that are no HTTP
//	header NAME: value, header~ NAME: regexp, noheader NAME, ignore NAME
//	body: "quoted", body~: regexp, bodylen: N, bodysha256: HEX
//	gunzip                                 of the body, before it is compared
//	raw                                    chunks are left as they are
//	log: text, log~: regexp, nolog: text   since the request began
//	file PATH: "quoted", file~ PATH: regexp, nofile PATH
//
// cohort speaks HTTP/1.1 whatever the client's minor version, so versions are compared for uwsgi only.
package conformance
