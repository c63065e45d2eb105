package stats

import (
	"iter"
	"strings"
)

// open are the variables of a request whose values are nobody's secret. All else may be, or have one in it: cookies,
// passwords, what applications put into headers of their own.
var open = map[string]bool{
	"REQUEST_METHOD": true, "REQUEST_URI": true, "PATH_INFO": true, "SCRIPT_NAME": true, "SERVER_PROTOCOL": true, "SERVER_NAME": true,
	"SERVER_PORT": true, "REQUEST_SCHEME": true, "HTTPS": true, "REMOTE_ADDR": true, "REMOTE_PORT": true, "REMOTE_USER": true,
	"CONTENT_TYPE": true, "CONTENT_LENGTH": true, "HTTP_HOST": true, "HTTP_USER_AGENT": true, "HTTP_ACCEPT": true, "HTTP_ACCEPT_ENCODING": true,
	"HTTP_ACCEPT_LANGUAGE": true, "HTTP_CONNECTION": true,
}

const (
	hidden   = "***"
	mostVars = 64  // of a request
	longest  = 512 // bytes of a value
)

// Redact makes NAME=VALUE of variables, without what may be secret. Of addresses the query is.
func Redact(vars iter.Seq2[string, string]) []string {
	out := []string{}
	for name, value := range vars {
		if len(out) == mostVars {
			break
		}
		path, query, _ := strings.Cut(value, "?")
		switch {
		case value == "":
		case !open[name]:
			value = hidden
		case name == "REQUEST_URI" && query != "":
			value = path + "?" + hidden
		}
		if len(value) > longest {
			value = value[:longest] + "..."
		}
		out = append(out, name+"="+value)
	}
	return out
}
