package serving

import "testing"

// A browser must not guess the type of a file or a text that a client may have supplied.
func TestResponseHasItsOwnTypeOrForbidsSniffing(t *testing.T) {
	const page = "<script>alert(1)</script>"
	enterSiteDir(t, map[string]string{
		"up/evil.PNG": page, "up/evil.unknown": page, "up/a.txt": page, "up/a.odd": page, "types": "text/x-odd ODD\n",
	})
	n := newTestStack(t, `mimefile = types
static-map = /map=up
route = ^/static/(.*) static:up/$1
route = ^/file/(.*) file:filename=up/$1
route = ^/sendfile/(.*) sendfile:filename=up/$1
route = ^/bare/(.*) file:filename=up/$1,no_headers=1
route = ^/explicit/(.*) file:filename=up/$1,content_type=text/css
route = ^/constant file:filename=up/evil.unknown
route = ^/send/typed addheader:Content-Type: text/html
route = ^/send/ send:`+page+`
route = ^/send/ break:
[uwsgi]
route = ^/uwsgi/(.*) file:filename=up/$1
`, Deps{})

	for path, want := range map[string]string{
		"/map/evil.PNG":          "image/png",
		"/map/a.odd":             "text/x-odd",
		"/map/evil.unknown":      "nosniff",
		"/static/evil.unknown":   "nosniff",
		"/file/evil.PNG":         "image/png",
		"/file/evil.unknown":     "nosniff",
		"/sendfile/a.txt":        "text/plain",
		"/sendfile/evil.unknown": "nosniff",
		"/bare/a.txt":            "nosniff",
		"/explicit/a.txt":        "text/css",
		"/constant":              "text/html",
		"/send/":                 "nosniff",
		"/send/typed":            "text/html",
		"/uwsgi/a.txt":           "text/html",
	} {
		header := n.wantBody(path, page)
		if got := header.Get("Content-Type") + header.Get("X-Content-Type-Options"); got != want {
			t.Errorf("GET %s: Content-Type and X-Content-Type-Options = %q, want %q", path, got, want)
		}
	}
}
