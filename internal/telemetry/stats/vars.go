package stats

import (
	"iter"

	"github.com/cohortd/cohort/internal/sys/redact"
)

// publicVars lists the request variables whose values are safe to show. Any other variable may contain a secret, such
// as a cookie, a password or a token in a custom header.
var publicVars = map[string]bool{
	"REQUEST_METHOD": true, "REQUEST_URI": true, "PATH_INFO": true, "SCRIPT_NAME": true, "SERVER_PROTOCOL": true, "SERVER_NAME": true,
	"SERVER_PORT": true, "REQUEST_SCHEME": true, "HTTPS": true, "REMOTE_ADDR": true, "REMOTE_PORT": true, "REMOTE_USER": true,
	"CONTENT_TYPE": true, "CONTENT_LENGTH": true, "HTTP_HOST": true, "HTTP_USER_AGENT": true, "HTTP_ACCEPT": true, "HTTP_ACCEPT_ENCODING": true,
	"HTTP_ACCEPT_LANGUAGE": true, "HTTP_CONNECTION": true,
}

const (
	redacted      = "***"
	maxVars       = 64  // per request
	maxValueBytes = 512 // longer values are truncated
)

// RedactVars formats request variables as NAME=VALUE. It masks the query string and every value that is not known to be
// safe, and limits the number and length of the values.
func RedactVars(vars iter.Seq2[string, string]) []string {
	out := []string{}
	for name, value := range vars {
		if len(out) == maxVars {
			break
		}

		switch {
		case value == "":
		case !publicVars[name]:
			value = redacted
		case name == "REQUEST_URI":
			value = redact.URL(value)
		}

		if len(value) > maxValueBytes {
			value = value[:maxValueBytes] + "..."
		}
		out = append(out, name+"="+value)
	}
	return out
}
