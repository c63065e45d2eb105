package static

import (
	"bufio"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"mime"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/router"
)

// newSite returns a router with the given rules that serves the files of cfg and responds with 404 otherwise.
func newSite(t testing.TB, cfg Config, lines ...string) (*router.Router, *Server) {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	srv, err := New(cfg, router.Builtins().MIMETypes, log.Warn)
	if err != nil {
		t.Fatal(err)
	}
	handler := func(r *router.Request) {
		if !r.BodyStarted() && !srv.TryServe(r) {
			router.NotFound(r)
		}
	}
	return gatewaytest.NewRouter(t, router.Registry{Actions: srv.Actions(), Handler: handler}, router.Config{}, log, lines...), srv
}

func TestServerResolvesPathsInsideRoots(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{
		"www/a.txt": "a", "www/sub/index.html": "index", "www/sub/deep/b": "b", "www/none/x": "x", "www/c d": "blank", "www/x.php": "source",
		"www/in": "-> a.txt", "www/abs": "-> DIR/www/a.txt", "www/out": "-> ../secret", "www/absout": "-> DIR/secret",
		"www/pub": "-> ../pub", "www/priv": "-> ../priv", "www/loop": "-> loop", "www/outdir": "-> ..",
		"secret": "secret", "pub/p": "public", "priv/p": "private", "whole/s/a.txt": "under s", "one.ico": "icon", "check/k": "checked",
	})

	if err := syscall.Mkfifo(filepath.Join(dir, "www/pipe"), 0o644); err != nil {
		t.Fatal(err)
	}
	site, _ := newSite(t, Config{
		CheckDirs: []string{filepath.Join(dir, "check")},
		Maps: []Map{
			{Prefix: "/s", Dir: filepath.Join(dir, "whole"), KeepPrefix: true},
			{Prefix: "/s", Dir: filepath.Join(dir, "www")},
			{Prefix: "/one.ico", Dir: filepath.Join(dir, "one.ico")},
			{Prefix: "/later", Dir: filepath.Join(dir, "later")},
			{Prefix: "/slash/", Dir: filepath.Join(dir, "www/")},
		},
		Index: []string{"index.htm", "index.html"}, Safe: []string{filepath.Join(dir, "pub")}, SkipExt: []string{".php"},
	})

	const none = "Not Found"
	for target, want := range map[string]string{
		"/s/a.txt":            "a",
		"/s//a.txt":           "Moved Permanently",
		"/s/./a.txt":          "Bad Request",
		"/s/sub/../a.txt":     "Bad Request",
		"/s/sub/%2e%2e/a.txt": "Bad Request",
		"/s/c%20d":            "blank",
		"/s/a.txt?q=1":        "a",
		"/s/sub":              "Moved Permanently",
		"/s/sub/":             "index",
		"/s/sub/deep/b":       "b",
		"/s/sub/deep":         none,
		"/s/none":             none,
		"/s":                  none,
		"/sa.txt":             none, // unlike in uWSGI, a prefix matches only whole segments
		"/s/a.txt/":           none,
		"/s/a.txt/x":          none,
		"/s/x.php":            none,
		"/s/in":               "a",
		"/s/abs":              "a",
		"/s/out":              none,
		"/s/absout":           none,
		"/s/outdir/secret":    none,
		"/s/pub/p":            "public",
		"/s/priv/p":           none,
		"/s/loop":             none,
		"/s/pipe":             none,
		"/s/../secret":        "Bad Request",
		"/s/%2e%2e/secret":    "Bad Request",
		"/s/..%2fsecret":      "Bad Request",
		"/s/..%2f..%2f..%2f..%2f..%2f..%2fetc/passwd": "Bad Request",
		"/s/sub/..%2f..%2fsecret":                     "Bad Request",
		"/s/s/a.txt":                                  none,
		"/one.ico":                                    "icon",
		"/one.ico/x":                                  none,
		"/one":                                        none,
		"/k":                                          "checked",
		"/later/x":                                    none,
		"/slash/a.txt":                                "a",
	} {
		if got := gatewaytest.Do(site, "GET", target); got.Body.String() != want {
			t.Errorf("GET %s = %d %q, want %q", target, got.Code, got.Body, want)
		}
	}

	if contentType := gatewaytest.Do(site, "GET", "/one.ico").Header().Get("Content-Type"); contentType != "image/vnd.microsoft.icon" {
		t.Errorf("single-file map has Content-Type %q", contentType)
	}
	for _, method := range []string{"POST", "PUT", "DELETE", "OPTIONS"} {
		if got := gatewaytest.Do(site, method, "/s/a.txt"); got.Code != 404 {
			t.Errorf("%s = %d, want the handler's 404", method, got.Code)
		}
	}

	if got := gatewaytest.Do(site, "HEAD", "/s/a.txt"); got.Code != 200 || got.Body.Len() != 0 || got.Header().Get("Content-Length") != "1" {
		t.Errorf("HEAD = %d %v %q", got.Code, got.Header(), got.Body)
	}
}

// Routing rules run before static files, but a rewrite does not change which file is served.
func TestRulesRunBeforeStaticFiles(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{"a.txt": "a"})
	site, _ := newSite(t, Config{Maps: []Map{{Prefix: "/s", Dir: dir}}},
		"route = ^/s/deny return:403", "route = ^/s addheader:X-R: 1", "route = ^/x rewrite:/s/a.txt", "response-route-run = addheader:X-Late: 1")
	if got := gatewaytest.Do(site, "GET", "/s/deny"); got.Code != 403 {
		t.Errorf("deny = %d, want 403", got.Code)
	}
	if got := gatewaytest.Do(site, "GET", "/s/a.txt"); got.Body.String() != "a" || got.Header().Get("X-R")+got.Header().Get("X-Late") != "11" {
		t.Errorf("response %q %v, want the rules' headers", got.Body, got.Header())
	}
	if got := gatewaytest.Do(site, "GET", "/x"); got.Code != 404 {
		t.Errorf("rewritten = %d, want 404", got.Code)
	}
}

// Modified, new and deleted files, and a replaced directory, are noticed after recheckInterval.
func TestServerNoticesChangesOnDisk(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{"one/f": "1", "two/f": "2", "now": "-> one"})
	site, srv := newSite(t, Config{Maps: []Map{{Prefix: "/s", Dir: filepath.Join(dir, "now")}}})
	now := time.Now()
	srv.cache.now = func() time.Time { return now }

	want := func(what, target, want string) {
		t.Helper()
		now = now.Add(2 * time.Second)
		if got := gatewaytest.Do(site, "GET", target).Body.String(); got != want {
			t.Errorf("%s: %q, want %q", what, got, want)
		}
	}

	want("at first", "/s/f", "1")
	os.WriteFile(filepath.Join(dir, "one/f"), []byte("changed"), 0o644)
	want("changed", "/s/f", "changed")
	os.WriteFile(filepath.Join(dir, "one/g"), []byte("new"), 0o644)
	want("new", "/s/g", "new")

	os.Remove(filepath.Join(dir, "one/g"))
	want("gone", "/s/g", "Not Found")
	os.Remove(filepath.Join(dir, "now"))
	want("without its directory", "/s/f", "Not Found")

	os.Symlink("two", filepath.Join(dir, "now"))
	want("in another directory", "/s/f", "2")
	large := strings.Repeat("large ", MaxCachedFileSize/4)
	os.WriteFile(filepath.Join(dir, "two/f"), []byte(large), 0o644)
	want("large", "/s/f", large)
	os.WriteFile(filepath.Join(dir, "two/f"), []byte("small"), 0o644)
	want("small again", "/s/f", "small")
}

func TestFileCacheIsBounded(t *testing.T) {
	files := map[string]string{}
	for i := range 50 {
		files[fmt.Sprint(i)] = strings.Repeat("x", 1000)
	}
	site, srv := newSite(t, Config{CacheBytes: 10_000, Maps: []Map{{Prefix: "/", Dir: gatewaytest.WriteTree(t, files)}}})

	for i := range 50 {
		if got := gatewaytest.Do(site, "GET", fmt.Sprintf("/%d", i)); got.Body.Len() != 1000 {
			t.Fatalf("GET /%d = %d bytes", i, got.Body.Len())
		}
		gatewaytest.Do(site, "GET", fmt.Sprintf("/none%d", i))
	}

	if srv.cache.bytes > 10_000 || srv.cache.bytes < 5000 || len(srv.cache.files) > 10 {
		t.Errorf("%d bytes in %d entries are cached, want 10000 at most", srv.cache.bytes, len(srv.cache.files))
	}
}

func TestConditionalRequests(t *testing.T) {
	site, _ := newSite(t, Config{Maps: []Map{{Prefix: "/", Dir: gatewaytest.WriteTree(t, map[string]string{"f": "0123456789"})}}})
	tag := gatewaytest.Do(site, "GET", "/f").Header().Get("Etag")
	if len(tag) < 5 {
		t.Fatalf("Etag %q", tag)
	}

	const date, before = "Wed, 01 Jan 2020 00:00:00 GMT", "Tue, 31 Dec 2019 00:00:00 GMT"
	for name, tt := range map[string]struct {
		headers []string
		want    int
	}{
		"none":                        {nil, 200},
		"same tag":                    {[]string{"If-None-Match: " + tag}, 304},
		"weak tag":                    {[]string{"If-None-Match: \"x\", W/" + tag}, 304},
		"any tag":                     {[]string{"If-None-Match: *"}, 304},
		"another tag":                 {[]string{`If-None-Match: "x"`}, 200},
		"tag overrides date":          {[]string{`If-None-Match: "x"`, "If-Modified-Since: " + date}, 200},
		"not modified":                {[]string{"If-Modified-Since: " + date}, 304},
		"modified":                    {[]string{"If-Modified-Since: " + before}, 200},
		"invalid date":                {[]string{"If-Modified-Since: yesterday"}, 200},
		"If-Match same":               {[]string{"If-Match: " + tag}, 200},
		"If-Match different":          {[]string{`If-Match: "x"`}, 412},
		"If-Match weak":               {[]string{"If-Match: W/" + tag}, 412},
		"If-Unmodified-Since earlier": {[]string{"If-Unmodified-Since: " + before}, 412},
		"If-Unmodified-Since same":    {[]string{"If-Unmodified-Since: " + date}, 200},
		"304 before 206":              {[]string{"If-None-Match: " + tag, "Range: bytes=0-1"}, 304},
		"If-Range same tag":           {[]string{"If-Range: " + tag, "Range: bytes=0-1"}, 206},
		"If-Range same date":          {[]string{"If-Range: " + date, "Range: bytes=0-1"}, 206},
		"If-Range different tag":      {[]string{`If-Range: "x"`, "Range: bytes=0-1"}, 200},
	} {
		got := gatewaytest.Do(site, "GET", "/f", tt.headers...)
		if got.Code != tt.want {
			t.Errorf("%s: %d, want %d", name, got.Code, tt.want)
		}
		if header := got.Header(); got.Code == 304 && (got.Body.Len() > 0 || header.Get("Etag") != tag || header.Get("Last-Modified") != date || header["Content-Length"] != nil) {
			t.Errorf("%s: headers %v, body %q", name, header, got.Body)
		}
	}
}

func TestRangeRequests(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{"f": "0123456789abcdef", "large.txt": strings.Repeat("0123456789", MaxCachedFileSize/5), "empty": ""})
	site, _ := newSite(t, Config{Maps: []Map{{Prefix: "/", Dir: dir}}})
	for header, want := range map[string]string{
		"bytes=0-3":                   "206 0123 bytes 0-3/16",
		"bytes=4-":                    "206 456789abcdef bytes 4-15/16",
		"bytes=-2":                    "206 ef bytes 14-15/16",
		"bytes=-100":                  "206 0123456789abcdef bytes 0-15/16",
		"bytes=10-100":                "206 abcdef bytes 10-15/16",
		"BYTES = 0-0":                 "206 0 bytes 0-0/16",
		"bytes=16-":                   "416  bytes */16",
		"bytes=-0":                    "416  bytes */16",
		"bytes=99-,-0":                "416  bytes */16",
		"bytes=99-,0-0":               "206 0 bytes 0-0/16",
		"lines=1-2":                   "200 0123456789abcdef ",
		"bytes=5-2":                   "200 0123456789abcdef ",
		"bytes=x":                     "200 0123456789abcdef ",
		"bytes=":                      "200 0123456789abcdef ",
		"bytes=0-9,0-9":               "200 0123456789abcdef ", // the ranges add up to more than the file
		"bytes=99999999999999999999-": "416  bytes */16",
	} {
		got := gatewaytest.Do(site, "GET", "/f", "Range: "+header)
		if have := fmt.Sprintf("%d %s %s", got.Code, got.Body, got.Header().Get("Content-Range")); have != want {
			t.Errorf("Range %s = %q, want %q", header, have, want)
		}
	}

	if got := gatewaytest.Do(site, "GET", "/empty", "Range: bytes=0-"); got.Code != 416 {
		t.Errorf("range of an empty file = %d, want 416", got.Code)
	}
	if got := gatewaytest.Do(site, "HEAD", "/f", "Range: bytes=0-1"); got.Code != 200 {
		t.Errorf("HEAD with a range = %d, want 200", got.Code)
	}

	for _, file := range []string{"/f", "/large.txt"} {
		got := gatewaytest.Do(site, "GET", file, "Range: bytes=0-1, 4-4,-2")
		contentType, params, err := mime.ParseMediaType(got.Header().Get("Content-Type"))
		if got.Code != 206 || contentType != "multipart/byteranges" || err != nil || got.Header().Get("Content-Length") != fmt.Sprint(got.Body.Len()) {
			t.Fatalf("response %d %v", got.Code, got.Header())
		}

		var all []string
		parts := multipart.NewReader(got.Body, params["boundary"])
		for {
			part, err := parts.NextPart()
			if err == io.EOF {
				break
			}
			if err != nil {
				t.Fatal(err)
			}
			text, _ := io.ReadAll(part)
			all = append(all, part.Header.Get("Content-Range")+"="+string(text))
		}

		if len(all) != 3 || !strings.HasPrefix(all[0], "bytes 0-1/") || !strings.HasSuffix(all[0], "=01") || !strings.HasSuffix(all[1], "=4") {
			t.Errorf("parts %q", all)
		}
	}

	whole, _ := newSite(t, Config{IgnoreRange: true, Maps: []Map{{Prefix: "/", Dir: dir}}})
	if got := gatewaytest.Do(whole, "GET", "/f", "Range: bytes=0-3"); got.Code != 200 || got.Header().Get("Accept-Ranges") != "" {
		t.Errorf("with honour-range = no: %d %v", got.Code, got.Header())
	}
}

func FuzzRange(f *testing.F) {
	f.Add("bytes=0-3,-2,4-", int64(16))
	f.Add("bytes=-9223372036854775808", int64(1))
	f.Fuzz(func(t *testing.T, header string, size int64) {
		if size < 0 {
			return
		}
		spans, err := parseRange(header, size)
		if err == nil && len(spans) == 0 {
			t.Errorf("parseRange(%q, %d) returned no ranges and no error", header, size)
		}

		for _, s := range spans {
			if s.from < 0 || s.length <= 0 || s.from+s.length > size || s.from+s.length < 0 {
				t.Errorf("parseRange(%q, %d) has %+v", header, size, s)
			}
		}
	})
}

func TestPrecompressedVariantSelection(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{
		"x.css": "plain", "x.css.gz": "G", "x.css.br": "B", "x.css.zst": "Z", "y.css": "plain y", "z.txt": "plain z", "z.txt.gz": "G", "sub/w": "w", "sub/w.gz": "G",
	})
	site, _ := newSite(t, Config{Maps: []Map{{Prefix: "/", Dir: dir}}, Precompressed: Precompressed{Exts: []string{".css"}, Dirs: []string{filepath.Join(dir, "sub")}, Regexes: []string{`/y\.`}}})

	for _, tt := range []struct{ target, accept, body, coding, vary string }{
		{"/x.css", "gzip, br", "B", "br", "Accept-Encoding"},
		{"/x.css", "gzip, br;q=0.5", "G", "gzip", "Accept-Encoding"},
		{"/x.css", "zstd, gzip", "Z", "zstd", "Accept-Encoding"},
		{"/x.css", "br;q=0", "plain", "", "Accept-Encoding"},
		{"/x.css", "", "plain", "", "Accept-Encoding"},
		{"/y.css", "gzip", "plain y", "", "Accept-Encoding"},
		{"/z.txt", "gzip", "plain z", "", ""},
		{"/sub/w", "gzip", "G", "gzip", "Accept-Encoding"},
	} {
		got := gatewaytest.Do(site, "GET", tt.target, "Accept-Encoding: "+tt.accept)
		header := got.Header()
		if got.Body.String() != tt.body || header.Get("Content-Encoding") != tt.coding || header.Get("Vary") != tt.vary || header.Get("Content-Length") != fmt.Sprint(len(tt.body)) {
			t.Errorf("%s for %q: %q %v", tt.target, tt.accept, got.Body, header)
		}
		if strings.HasSuffix(tt.target, ".css") && header.Get("Content-Type") != "text/css" {
			t.Errorf("%s has type %q", tt.target, header.Get("Content-Type"))
		}
	}

	plain, packed := gatewaytest.Do(site, "GET", "/x.css"), gatewaytest.Do(site, "GET", "/x.css", "Accept-Encoding: br")
	if plain.Header().Get("Etag") == packed.Header().Get("Etag") {
		t.Error("plain and compressed variants have the same ETag")
	}
}

func TestExpiresRulesSetHeader(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{"a.txt": "a", "b.html": "b", "c.png": "c", "d.css": "d", "e": "e"})
	now := time.Date(2024, 5, 6, 7, 8, 9, 0, time.UTC)
	site, srv := newSite(t, Config{Maps: []Map{{Prefix: "/s", Dir: dir}}, Expires: []Expires{
		{Option: expiresFile, Pattern: `\.txt$`, Seconds: 60},
		{Option: expiresFile, Pattern: `\.html$`, Seconds: 60, Mtime: true},
		{Option: expiresType, Pattern: "image/png", Seconds: 10},
		{Option: expiresURI, Pattern: `\?x$`, Seconds: 20},
		{Option: expiresPathInfo, Pattern: `^/s/d`, Seconds: 30, Mtime: true},
	}})

	srv.cache.now = func() time.Time { return now }
	for target, want := range map[string]string{
		"/s/a.txt":  "Mon, 06 May 2024 07:09:09 GMT",
		"/s/b.html": "Wed, 01 Jan 2020 00:01:00 GMT",
		"/s/c.png":  "Mon, 06 May 2024 07:08:19 GMT",
		"/s/e?x":    "Mon, 06 May 2024 07:08:29 GMT",
		"/s/d.css":  "Wed, 01 Jan 2020 00:00:30 GMT",
		"/s/e":      "",
	} {
		if got := gatewaytest.Do(site, "GET", target).Header().Get("Expires"); got != want {
			t.Errorf("%s expires %q, want %q", target, got, want)
		}
	}
}

func TestFileServeModeDelegatesToProxy(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{"a.txt": "a"})
	for mode, header := range map[string]string{"nginx": "X-Accel-Redirect", "x-sendfile": "X-Sendfile"} {
		site, _ := newSite(t, Config{Mode: mode, Maps: []Map{{Prefix: "/s", Dir: dir}}})
		got := gatewaytest.Do(site, "GET", "/s/a.txt")
		if got.Code != 200 || got.Body.Len() > 0 || got.Header().Get(header) != filepath.Join(dir, "a.txt") || got.Header().Get("Content-Type") != "text/plain" {
			t.Errorf("%s: %d %v %q", mode, got.Code, got.Header(), got.Body)
		}
	}
}

// nginx reads X-Accel-Redirect as a URL, whereas X-Sendfile is a file name.
func TestFileServeModeEncodesNameForNginx(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{"a.php?b %41.txt": "a"})
	for _, tt := range []struct{ mode, header, want string }{
		{"nginx", "X-Accel-Redirect", "/a.php%3Fb%20%2541.txt"},
		{"x-sendfile", "X-Sendfile", "/a.php?b %41.txt"},
	} {
		site, _ := newSite(t, Config{Mode: tt.mode, Maps: []Map{{Prefix: "/s", Dir: dir}}})
		if got := gatewaytest.Do(site, "GET", "/s/a.php%3Fb%20%2541.txt").Header().Get(tt.header); got != dir+tt.want {
			t.Errorf("%s: %q, want %q", tt.header, got, dir+tt.want)
		}
	}
}

func TestFileActions(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{"a.txt": "text", "big": strings.Repeat("0123456789", 30000), "noext": "n"})
	site, _ := newSite(t, Config{},
		"route = ^/static/(.*) static:"+dir+"/$1",
		"route = ^/next/(.*) static-next:"+dir+"/$1",
		"route = ^/file/(.*) file:filename="+dir+"/$1,status=404 Gone,content_type=text/x",
		"route = ^/mime/(.*) sendfile:mime=1,filename="+dir+"/$1",
		"route = ^/filenext/(.*) fastfile-next:filename="+dir+"/$1",
		"route = ^/query static:"+dir+"/${QUERY_STRING}",
		"route = ^/nocl file:nocl=1,filename="+dir+"/a.txt",
		"route = ^/bad file:filename="+dir+"/a.txt,status=${QUERY_STRING}",
		"route = ^/expires expires:unix=100,value=10",
		"route = ^/expires return:200",
		"route = ^/dir/(.*) xmldir:"+dir+"/$1",
		"route-run = return:418",
	)

	for target, want := range map[string]string{
		"/static/a.txt":              "200 text/plain text",
		"/static/none":               "404 text/plain Not Found",
		"/static/..%2fa.txt":         "400  Bad Request",
		"/query?a.txt":               "200 text/plain text",
		"/query?x/../a.txt":          "404 text/plain Not Found",
		"/next/none":                 "418 text/plain I'm a teapot",
		"/file/a.txt":                "404 text/x text",
		"/file/none":                 "404 text/plain Not Found",
		"/file/..%2f..%2fetc/passwd": "400  Bad Request",
		"/mime/a.txt":                "200 text/plain text",
		"/mime/noext":                "200  n",
		"/filenext/noext":            "200  n",
		"/filenext/x":                "418 text/plain I'm a teapot",
		"/nocl":                      "200 text/html text",
		"/bad?nonsense":              "500 text/plain Internal Server Error",
		"/expires":                   "200 text/plain OK",
		"/dir/none":                  "404 text/plain Not Found",
	} {
		got := gatewaytest.Do(site, "GET", target)
		if have := fmt.Sprintf("%d %s %s", got.Code, got.Header().Get("Content-Type"), got.Body); have != want {
			t.Errorf("%s = %q, want %q", target, have, want)
		}
	}

	if got := gatewaytest.Do(site, "GET", "/expires").Header().Get("Expires"); got != "Thu, 01 Jan 1970 00:01:50 GMT" {
		t.Errorf("expires: gives %q", got)
	}
	if got := gatewaytest.Do(site, "GET", "/nocl").Header(); got["Content-Length"] != nil {
		t.Errorf("nocl: headers %v", got)
	}
	if got := gatewaytest.Do(site, "GET", "/static/big").Body.Len(); got != 300000 {
		t.Errorf("big: %d bytes", got)
	}

	got := gatewaytest.Do(site, "GET", "/dir/").Body.String()
	if !strings.Contains(got, `<index path="/dir/">`) || !strings.Contains(got, `<file size="4" mtime="2020-01-01T00:00:00">a.txt</file>`) {
		t.Errorf("xmldir: %s", got)
	}
}

func TestRootDirRejectsEscapingNames(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{"www/a": "a", "secret": "s"})
	d := &rootDir{path: filepath.Join(dir, "www")}
	for _, name := range []string{"../secret", "/../secret", "a/../../secret", "/etc/passwd\x00", "..", "a/.."} {
		f, err := d.openFile(name, nil, time.Now())
		if err == nil {
			info, _ := f.Stat()
			f.Close()
			if !info.IsDir() {
				t.Errorf("openFile(%q) opened a file outside the root", name)
			}
		}
	}

	if f, err := d.openFile("a", nil, time.Now()); err != nil {
		t.Errorf("openFile(a) = %v", err)
	} else {
		f.Close()
	}
	if _, err := (&rootDir{path: filepath.Join(dir, "none")}).openFile("a", nil, time.Now()); !os.IsNotExist(err) && !strings.Contains(fmt.Sprint(err), fs.ErrNotExist.Error()) {
		t.Errorf("openFile without the directory = %v", err)
	}
}

// No request path can reach a file outside the directory.
func FuzzStaticPath(f *testing.F) {
	dir := gatewaytest.WriteTree(f, map[string]string{"www/a": "a", "www/sub/b": "b", "www/out": "-> ../secret", "www/up": "-> ..", "secret": "SECRET", "plain/a": "a"})
	site, _ := newSite(f, Config{Index: []string{"a"}, Maps: []Map{{Prefix: "/", Dir: filepath.Join(dir, "www")}}},
		"route = ^/file(/.*) file:filename="+dir+"/plain$1")
	for _, seed := range []string{"/a", "/../secret", "/%2e%2e/secret", "/up/secret", "/sub/..%2f..%2fsecret", "/file/../secret", "/file/up/secret"} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, target string) {
		req, err := http.ReadRequest(bufio.NewReader(strings.NewReader("GET " + target + " HTTP/1.1\r\nHost: x\r\n\r\n")))
		if err != nil {
			return
		}

		w := httptest.NewRecorder()
		site.ServeHTTP(w, req)
		if strings.Contains(w.Body.String(), "SECRET") {
			t.Errorf("GET %s gives %q", target, w.Body)
		}
	})
}
