package suggest

import "strings"

var nginxDirectives = map[string]string{
	"proxy_pass":     "http-to = http:HOST:PORT, or route = ^/PATH http:HOST:PORT",
	"uwsgi_pass":     "route-run = uwsgi:HOST:PORT,0,0",
	"limit_req_zone": "limit = name=NAME,rate=100/m",
	"limit_req":      "route-run = limit:NAME",
}

// NginxDirective returns advice with cohort's spelling if text starts with a common nginx directive.
func NginxDirective(text string) (advice string, found bool) {
	if i := strings.IndexAny(text, " \t"); i >= 0 {
		text = text[:i]
	}
	name := strings.ReplaceAll(text, "-", "_")
	spelling, found := nginxDirectives[name]
	if !found {
		return "", false
	}
	return name + " is an nginx directive; write " + spelling, true
}

// NginxVariable returns cohort's name for a common nginx variable. Neither name includes the dollar sign or braces.
func NginxVariable(name string) (spelling string, found bool) {
	switch name {
	case "binary_remote_addr":
		return "REMOTE_ADDR", true
	case "host":
		return "HTTP_HOST", true
	case "uri":
		return "PATH_INFO", true
	case "remote_addr", "remote_user", "request_method", "request_uri", "server_name":
		return strings.ToUpper(name), true
	}

	switch prefix, rest, _ := strings.Cut(name, "_"); {
	case rest == "":
	case prefix == "http":
		return strings.ToUpper(strings.ReplaceAll(name, "-", "_")), true
	case prefix == "arg":
		return "qs[" + rest + "]", true
	case prefix == "cookie":
		return "cookie[" + rest + "]", true
	}
	return "", false
}
