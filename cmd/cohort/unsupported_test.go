package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Each of these lines names its alternative. It is an error if ignoring it could admit or lose requests.
func TestCheckAndConvertNameAlternativeOfUnsupportedFeature(t *testing.T) {
	const (
		listenerAdvice = "Have the reverse proxy send HTTP to http-socket, or the uwsgi protocol to socket"
		cacheAdvice    = "external cache servers are not supported; define a cache with cache2, and use cache: and cachestore:"
	)

	for _, tt := range []struct {
		line, names string // the line is a format for each of the names
		exitCode    int
		message     string
	}{
		{
			"%s = 127.0.0.1:2626",
			"http-subscription-server fastrouter-subscription-server http-resubscribe fastrouter-resubscribe subscribe-to subscribe st subscribe2",
			2, "uses subscriptions (upstreams that register themselves), which are not supported. " +
				"List the upstreams on the node that proxies to them: http-to = uwsgi:HOST:PORT",
		},
		{
			"%s = 1",
			`subscriptions-sign-check subscriptions-sign-check-tolerance subscription-tolerance http-subscription-tolerance
			http-subscription-fallback-key fastrouter-subscription-fallback-key subscribe-freq subscribe-with-modifier1`,
			0, "has no effect: subscriptions (upstreams that register themselves) are not supported; list the upstreams with http-to",
		},
		{"%s = 127.0.0.1:3031", "fastcgi-socket scgi-socket", 2, "listens for FastCGI or SCGI, which is not supported. " + listenerAdvice},
		{"protocol = %s", "fastcgi scgi", 2, "is not supported for listeners. " + listenerAdvice},
		{"socket-protocol = %s", "fastcgi scgi", 2, "is not supported for listeners. " + listenerAdvice},
		{
			"%s = 9", "fastcgi-modifier1 fastcgi-modifier2 scgi-modifier1 scgi-modifier2",
			0, "has no effect: there are no FastCGI or SCGI listeners; to select the request handler of an HTTP listener, use http-socket-modifier1",
		},
		{
			"%s = 1",
			`stats-push stats-pusher-default-freq stats-pushers-default-freq carbon carbon-freq carbon-timeout carbon-root carbon-id
			carbon-hostname-dots carbon-idle-avg carbon-no-workers carbon-use-metrics carbon-name-resolve carbon-resolve-names
			carbon-max-retry carbon-retry-delay`,
			0, "has no effect: metrics are not pushed; set http-metrics = HOST:PORT, and let Prometheus scrape that address",
		},
		{"route-run = %s:addr=127.0.0.1:11211,key=k", "memcached memcached-continue memcachedstore memcached-store", 2, cacheAdvice},
		{"route-run = %s:addr=127.0.0.1:6379,key=k", "redis redis-continue redisstore redis-store", 2, cacheAdvice},
		{
			"route-run = %s:action=hosts", "access",
			2, "TCP Wrappers are not supported; test the client's address instead, as in route-if-not = ipv4in:",
		},
	} {
		for name := range strings.FieldsSeq(tt.names) {
			line := fmt.Sprintf(tt.line, name)
			for _, command := range []string{"check", "convert"} {
				output, code := runOnConfigLine(t, command, line)
				if code != tt.exitCode || !strings.Contains(output, name) || !strings.Contains(output, tt.message) {
					t.Errorf("%s of %q: exit code %d, want %d and %q in\n%s", command, line, code, tt.exitCode, tt.message, output)
				}
			}
		}
	}
}

// runOnConfigLine runs a command on a uWSGI file that is valid except for line. The output includes the error.
func runOnConfigLine(t *testing.T, command, line string) (output string, code int) {
	t.Helper()
	dir := t.TempDir()
	file := filepath.Join(dir, "app.ini")
	text := "[uwsgi]\nnode = one\ndata = " + dir + "\nhttp-socket = 127.0.0.1:8080\n" + line + "\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	var out strings.Builder
	root := newRootCommand()
	root.SetOut(&out)
	root.SetErr(&out)
	root.SetArgs([]string{command, file})
	err := root.ExecuteContext(t.Context())
	if err == nil {
		return out.String(), 0
	}
	return out.String() + err.Error(), exitCode(err)
}
