package router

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
}
