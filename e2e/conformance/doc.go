// Package conformance compares cohort with uWSGI, request by request. Each file in cases holds a configuration,
// requests, and the responses of the real uWSGI 2.0.21. The tests run each case against the cohort binary and, with
// -tags integration, against uwsgi as a control.
//
// A case starts with "key: value" lines:
//
//	title, feature     what the case tests
//	quirk              a uWSGI oddity that cohort does not copy; the case runs only against uwsgi
//	start: fail        the server must reject the configuration
//	ini-name           path of the configuration; ini-suffix is appended to it on the command line
//
// Sections follow, each introduced by a line "--- KIND ...". Trailing blank lines are ignored.
//
//	--- ini                                the configuration
//	--- file PATH [mode=0755] [newline=no] [encoding=base64|repeat] [count=N]
//	--- link PATH to=TARGET
//	--- request [wait=4s] [repeat=N]       request line and headers, a blank line, and the body; or quoted Go strings,
//	                                       "..." xN to repeat one, and "pause 150ms". Each request uses a new connection
//	--- expect                             expectations for the preceding request
//	--- after                              expectations for the whole log and for files
//
// The placeholders {dir}, {port}, {port2} (a port with no listener), {backend} (an HTTP upstream) and {ubackend} (a
// uwsgi upstream) are expanded everywhere. Files have the modification time 2020-01-01 00:00:00 UTC. Each expectation
// is one line:
//
//	status: HTTP/1.1 200 OK                "none" means closed without a response; "headerless" means not HTTP
//	header NAME: value, header~ NAME: regexp, noheader NAME, ignore NAME
//	body: "quoted", body~: regexp, bodylen: N, bodysha256: HEX
//	gunzip                                 decompress the body before comparing it
//	raw                                    do not decode chunked encoding
//	log: text, log~: regexp, nolog: text   the log since the request started
//	file PATH: "quoted", file~ PATH: regexp, nofile PATH
//
// cohort responds with HTTP/1.1 regardless of the client's minor version, so versions are compared only for uwsgi.
package conformance
