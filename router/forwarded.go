package router

import "strings"

// ForwardedVars holds the request variables and modifiers that a front-end web server sends with a request, for example
// over the uwsgi protocol.
type ForwardedVars struct {
	Vars                 [][2]string // name-value pairs; they override the values derived from the HTTP request
	Modifier1, Modifier2 uint8
}

// varsProvider is implemented by ResponseWriters whose client may be a front-end web server. The method returns nil for
// an ordinary client.
type varsProvider interface{ ForwardedVars() *ForwardedVars }

func (r *Request) applyForwardedVars(forwarded *ForwardedVars) {
	r.Modifier1 = forwarded.Modifier1
	r.Modifier2 = forwarded.Modifier2
	for _, v := range forwarded.Vars {
		if (v[0] == "PATH_INFO" || v[0] == "SCRIPT_NAME") && hasDotSegment(v[1], decoded) {
			r.malformed = true
		}
		switch {
		case v[0] == "PATH_INFO":
			r.path, r.pathKnown = r.router.normalizePath(v[1]), true // also used to look up static files
		case v[0] == "REMOTE_USER" && len(r.router.strippedHeaders) > 0:
			// The rules authenticate clients, so ignore the forwarded user: nginx sets $remote_user without checking
			// the password.
		default:
			r.AddVar(v[0], v[1])
		}
	}
	r.adoptForwardedTarget()
}

// adoptForwardedTarget treats a PATH_INFO or QUERY_STRING that differs from REQUEST_URI as a rewrite. nginx keeps the client's
// REQUEST_URI after rewrite, try_files and error_page, and an HTTP upstream must not receive a target that no rule has tested.
func (r *Request) adoptForwardedTarget() {
	rawPath, sentQuery := splitTarget(r.HTTP.RequestURI)
	if query, _ := r.Var("QUERY_STRING"); query != sentQuery {
		r.changes.query = query
		r.changes.hasQuery = true
	}

	// A reverse proxy may have decoded every escape, also of a slash, and merged slashes.
	isSent := func(path string) bool {
		path = MergeSlashes(path)
		return path == MergeSlashes(pathInfo(rawPath, false)) || path == MergeSlashes(r.router.pathInfo(rawPath))
	}

	// PATH_INFO either follows SCRIPT_NAME or, as with nginx's default parameters, includes it.
	path := r.pathInfo()
	script, _ := r.Var("SCRIPT_NAME")
	script = strings.TrimRight(script, "/")
	if isSent(path) || isSent(script+path) {
		return
	}

	if !strings.HasPrefix(path+"/", script+"/") {
		path = script + path
	}
	r.changes.path = path
	r.changes.hasPath = true
}
