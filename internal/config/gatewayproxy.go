package config

import (
	"errors"
	"strings"

	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/wsgi"
)

// proxyOptions returns the option definitions for upstreams and mounts.
func (p *gatewayParser) proxyOptions() []option {
	g := &p.config.Gateway
	return []option{
		{
			name:    "http-to",
			aliases: []string{"fastrouter-to"},
			help: "[KIND:]ADDRESS: proxy requests that nothing else handles to this upstream; " +
				"several upstreams are used round-robin. KIND is http, https, h2c, uwsgi, fcgi or scgi. " +
				"The default is http, or uwsgi in a [uwsgi] section",
			kind:   kindList,
			policy: true,
			set:    p.setHTTPTo,
		},
		{
			name:    "http-fallback",
			aliases: []string{"fastrouter-fallback"},
			help:    "[KIND:]ADDRESS: upstream to use when no http-to upstream responds",
			kind:    kindList,
			policy:  true,
			set:     p.setFallback,
		},
		{
			name:        "http-connect-timeout",
			help:        "TIME: timeout for connecting to an upstream",
			defaultText: "5s",
			set:         setPositiveDuration(&g.ConnectTimeout),
		},
		{
			name:        "http-timeout",
			aliases:     []string{"fastrouter-timeout"},
			help:        "TIME: how long an upstream may stall while sending or receiving, after which the response is 504",
			defaultText: "60s",
			set:         setPositiveDuration(&g.UpstreamTimeout),
		},
		{
			name:        "http-harakiri",
			aliases:     []string{"fastrouter-harakiri"},
			help:        "TIME: total timeout for a proxied request, including retries on other upstreams, after which the response is 504",
			defaultText: "none",
			set:         setDuration(&g.Harakiri),
		},
		{
			name: "http-reuse",
			help: "safe|always: which requests reuse connections to HTTP/1 upstreams. safe is GET and OPTIONS without a body; " +
				"always adds those with a body of up to 64 KiB, and has risks (docs/reference/gateway.md)",
			defaultText: "safe",
			set:         setChoice(&g.AlwaysReuse, "safe", "always"),
		},
		{
			name: "mount",
			help: "/PREFIX=KIND:ADDRESS: route the paths under PREFIX to an http, https, h2c, uwsgi, fcgi or scgi upstream, " +
				"to static:DIRECTORY or to cgi:DIRECTORY. go:NAME is a handler registered by the Go program that embeds the node. " +
				"FILE.py or MODULE:CALLABLE is a Python application. An HTTP upstream receives the path with PREFIX",
			kind:     kindList,
			policyIf: mountsAddress,
			set:      p.setMount,
		},

		{
			name: "default-app",
			help: "/PREFIX|N: the mount that handles requests that match no mount, by prefix or by zero-based index",
			set:  p.setDefaultApp,
		},
		{name: "no-default-app", help: "disable the default mount, overriding default-app", kind: kindBool, set: setBool(&g.NoDefaultApp)},
		{
			name: "ignore-script-name",
			help: "do not select a mount by a SCRIPT_NAME that a rule or reverse proxy has set",
			kind: kindBool,
			set:  setBool(&g.IgnoreScriptName),
		},
		{
			name: "manage-script-name",
			help: "accepted; a mount moves its prefix from PATH_INFO to SCRIPT_NAME without it. " +
				"An HTTP upstream always receives the path with the prefix",
			kind: kindBool,
			noOp: true,
			set:  ignore,
		},
	}
}

func (p *gatewayParser) setHTTPTo(e entry) error {
	p.config.Gateway.HTTPTo = append(p.config.Gateway.HTTPTo, proxy.UpstreamConfig{Target: e.value, Where: e.position.String()})
	return nil
}

func (p *gatewayParser) setFallback(e entry) error {
	p.config.Gateway.HTTPFallback = append(p.config.Gateway.HTTPFallback, proxy.UpstreamConfig{Target: e.value, Where: e.position.String()})
	return nil
}

// mountsAddress reports whether a value of the mount option names an upstream address.
func mountsAddress(value string) bool {
	_, target, _ := strings.Cut(value, "=")
	return gateway.Mount{Target: target}.ToAddress()
}

func (p *gatewayParser) setMount(e entry) error {
	prefix, target, ok := strings.Cut(e.value, "=")
	if !ok {
		return errors.New("expected /PREFIX=KIND:ADDRESS")
	}
	kind, _, _ := strings.Cut(target, ":")
	if m, isPython := wsgi.ParseTarget(target); isPython && !gateway.IsMountKind(kind) {
		return p.appServer.add(e, prefix, m)
	}
	p.config.Gateway.Mounts = append(p.config.Gateway.Mounts, gateway.Mount{
		Prefix: prefix, Target: target, Where: e.position.String(), UWSGI: e.section == "uwsgi",
	})
	return nil
}

func (p *gatewayParser) setDefaultApp(e entry) error {
	p.config.Gateway.DefaultApp = e.value
	p.config.Gateway.DefaultWhere = e.position.String()
	return nil
}
