// Package dashboard serves the static files of the web dashboard.
//
// The files contain no cluster data, so they need no token. The scripts in assets run in the browser, and poll the admin
// API of the same origin with the token that the user enters. They are plain ES modules, served as written: main.js is
// the entry point, and each section of the page has a module of its own.
//
// Text from the cluster may be hostile. It reaches the page only as text nodes, through dom.js, and the content
// security policy makes the browser reject every API that parses a string as HTML or as script.
package dashboard

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"fmt"
	"net/http"
	"path"
	"strings"
	"time"
)

//go:embed index.html assets
var files embed.FS

// contentSecurityPolicy permits only the files of this package and requests to the same origin. It permits no Trusted
// Types policy, so no script can assign to innerHTML.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// contentTypes is used instead of package mime, whose results depend on the files of the host.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".svg":  "image/svg+xml",
}

// Handler returns a handler that serves the page at / and its files under /assets/.
func Handler() http.Handler { return http.HandlerFunc(serve) }

func serve(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		h.Set("Allow", "GET, HEAD")
		http.Error(w, "method not allowed", http.StatusMethodNotAllowed)
		return
	}

	var name string
	switch {
	case r.URL.Path == "/":
		name = "index.html"
	case strings.HasPrefix(r.URL.Path, "/assets/"):
		name = r.URL.Path[1:]
	}

	content, err := files.ReadFile(name)
	if err != nil {
		http.NotFound(w, r)
		return
	}

	h.Set("Content-Type", contentTypes[path.Ext(name)])
	// The browser revalidates each file, so that it does not mix the files of two versions after an upgrade.
	h.Set("Cache-Control", "no-cache")
	h.Set("ETag", fmt.Sprintf(`"%x"`, sha256.Sum256(content)))
	http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(content))
}
