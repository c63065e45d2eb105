package gateway

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// cgiTree is a tree whose files are scripts.
func cgiTree(t testing.TB, files map[string]string) string {
	t.Helper()
	dir := tree(t, files)
	filepath.Walk(dir, func(path string, info os.FileInfo, _ error) error {
		if strings.HasSuffix(path, ".sh") {
			os.Chmod(path, 0o755)
		}
		return nil
	})
	return dir
}

const sayPath = "#!/bin/sh\nprintf \"Content-Type: text/plain\\n\\n$SCRIPT_NAME|$PATH_INFO|$DOCUMENT_ROOT\"\n"

func TestCGIPaths(t *testing.T) {
	dir := cgiTree(t, map[string]string{
		"cgi/a.sh": sayPath, "cgi/sub/b.sh": sayPath, "cgi/idx.sh": sayPath, "cgi/plain": "no", "cgi/x.txtx": "Content-Type: text/plain\n\nfrom cat",
		"cgi/out.sh": "-> ../out.sh", "cgi/in.sh": "-> a.sh", "out.sh": sayPath, "one.sh": sayPath, "more/c.sh": sayPath,
	})
	cfg := Config{Modifier1: 9, CGI: CGI{
		Dirs: []CGIDir{
			{Mount: "/cgi", Path: filepath.Join(dir, "cgi")},
			{Mount: "/one", Path: filepath.Join(dir, "one.sh")},
			{Mount: "/cgi/more/", Path: filepath.Join(dir, "more")},
		},
		Index: []string{"idx.sh"}, Helpers: []CGIHelper{{".txtx", "/bin/cat"}},
	}, Mounts: []Mount{{Prefix: "/m", Target: "cgi:" + filepath.Join(dir, "cgi")}, {Prefix: "/m/f", Target: "static:" + filepath.Join(dir, "more")}}}
	site, _ := origins(t, cfg, "route = ^/(m|notfound) setmodifier1:0", "route = ^/dav setmodifier1:35", "route = ^/action cgi:"+dir+"/one.sh",
		"route = ^/noaction cgi:"+dir+"/${QUERY_STRING}", "route = ^/helper cgihelper:/bin/cat "+dir+"/cgi/x.txtx")
	root := filepath.Join(dir, "cgi")
	for target, want := range map[string]string{
		"/cgi/a.sh":           "200 /cgi/a.sh||" + root,
		"/cgi/a.sh/x/y?q":     "200 /cgi/a.sh|/x/y|" + root,
		"/cgi/a.sh/":          "200 /cgi/a.sh|/|" + root,
		"/cgi/sub/b.sh/z%20z": "200 /cgi/sub/b.sh|/z z|" + root,
		"/cgi/in.sh":          "200 /cgi/in.sh||" + root,
		"/cgi/":               "200 /cgi/idx.sh||" + root,
		"/cgi":                "301 ",
		"//cgi//a.sh//x":      "200 /cgi//a.sh|//x|" + root,
		"/cgi/sub":            "301 ",
		"/cgi/sub/":           "404 Not Found",
		"/cgi/none":           "404 Not Found",
		"/cgi/plain":          "403 Forbidden",
		"/cgi/out.sh":         "403 Forbidden",
		"/cgi/..%2fout.sh":    "404 Not Found",
		"/cgi/x.txtx":         "200 from cat",
		"/cgi/more/c.sh":      "200 /cgi/more/c.sh||" + filepath.Join(dir, "more"),
		"/cgix/a.sh":          "404 Not Found",
		"/one":                "200 /one||" + dir,
		"/one/x":              "200 /one|/x|" + dir,
		"/m/a.sh/i":           "200 /m/a.sh|/i|" + root,
		"/m/f/c.sh":           "200 " + sayPath,
		"/m/f/none":           "404 Not Found",
		"/notfound":           "404 Not Found",
		"/dav":                "501 Not Implemented",
		"/action/x":           "200 |/action/x|" + dir,
		"/noaction?cgi/plain": "403 Forbidden",
		"/noaction?none":      "404 Not Found",
		"/noaction?../../etc": "404 Not Found",
		"/helper":             "200 from cat",
	} {
		if got := ask(site, "GET", target); fmt.Sprintf("%d %s", got.Code, got.Body) != want {
			t.Errorf("%s = %d %q, want %q", target, got.Code, got.Body, want)
		}
	}
	if got := ask(site, "GET", "/cgi/sub?q=1").Header().Get("Location"); got != "/cgi/sub/?q=1" {
		t.Errorf("Location %q", got)
	}
	cfg.CGI.AllowedExt = []string{".txtx"}
	site, _ = origins(t, cfg)
	if got := ask(site, "GET", "/cgi/a.sh"); got.Code != 403 {
		t.Errorf("not allowed = %d, want 403", got.Code)
	}
}

// Scripts in DOCUMENT_ROOT, links to safe directories, and variables that are left out.
func TestCGIOptions(t *testing.T) {
	dir := cgiTree(t, map[string]string{
		"www/a.sh": sayPath, "www/safe.sh": "-> ../safe/b.sh", "www/sub": "-> ../safe", "www/near.sh": "-> ../safer/c.sh",
		"safe/b.sh": sayPath, "safer/c.sh": sayPath, "env.sh": "#!/bin/sh\nprintf \"\\n$HTTP_X_A|$HTTP_X_B|$SCRIPT_NAME\"\n",
	})
	root := filepath.Join(dir, "www")
	docroot := Config{Modifier1: 9, CGI: CGI{Docroot: true, Dirs: []CGIDir{{Path: dir}}, Safe: []string{filepath.Join(dir, "safe")}}}
	site, _ := origins(t, docroot, "route = ^/(a|safe|near|sub) setdocroot:"+root)
	for target, want := range map[string]string{
		"/a.sh/x":   "200 /a.sh|/x|" + root,
		"/safe.sh":  "200 /safe.sh||" + root,
		"/sub/b.sh": "200 /sub/b.sh||" + root,
		"/near.sh":  "403 Forbidden",
		"/www/a.sh": "404 Not Found", // without a DOCUMENT_ROOT
	} {
		if got := ask(site, "GET", target); fmt.Sprintf("%d %s", got.Code, got.Body) != want {
			t.Errorf("%s = %d %q, want %q", target, got.Code, got.Body, want)
		}
	}
	site, _ = origins(t, Config{Modifier1: 9, CGI: CGI{Dirs: []CGIDir{{Path: dir}}, Unset: []string{"HTTP_X_A", "SCRIPT_NAME", "NONE"}}})
	if got := ask(site, "GET", "/env.sh", "X-A: a", "X-B: b"); got.Body.String() != "|b|" {
		t.Errorf("the script sees %q, want |b|", got.Body)
	}
}

func TestCGIAnswers(t *testing.T) {
	for name, tt := range map[string]struct{ script, want string }{
		"status":              {`printf 'Status: 418 Teapot\nX-A: b\n\nbody'`, "418 b body"},
		"location":            {`printf 'Location: /there\n\n'`, "302  "},
		"location, status":    {`printf 'Status: 201\nLocation: /there\n\nmade'`, "201  made"},
		"crlf":                {`printf 'X-A: b\r\n\r\nbody'`, "200 b body"},
		"length":              {`printf 'Content-Length: 2\n\nbody'`, "200  bo"},
		"its own status line": {`printf 'HTTP/1.1 404 Gone\r\nX-A: b\r\n\r\nbody'`, "404 b body"},
		"nothing":             {`exit 1`, "502  Bad Gateway"},
		"no head":             {`echo hello`, "502  Bad Gateway"},
		"bad status":          {`printf 'Status: 99\n\n'`, "502  Bad Gateway"},
		"endless head":        {`while :; do echo "X-A: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"; done`, "502  Bad Gateway"},
		"no environment":      {`printf "\n$SECRET$HTTP_PROXY"`, "200  "},
		"environment":         {`printf "X-A: b\n\n$SECRET$HTTP_PROXY$HTTP_X_H$X_VAR"`, "200 b hv"},
		"directory":           {`printf "X-A: b\n\n"; test -f ./s.sh && printf yes`, "200 b yes"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("SECRET", "secret")
			dir := cgiTree(t, map[string]string{"s.sh": "#!/bin/sh\n" + tt.script + "\n"})
			site, _ := origins(t, Config{Modifier1: 9, CGI: CGI{Dirs: []CGIDir{{Path: dir}}}}, "route-run = addvar:X_VAR=v")
			got := ask(site, "GET", "/s.sh", "Proxy: evil", "X-H: h")
			if have := fmt.Sprintf("%d %s %s", got.Code, got.Header().Get("X-A"), got.Body); have != tt.want {
				t.Errorf("answer %q, want %q", have, tt.want)
			}
		})
	}
}

// A script reads its body to the end, which comes where Content-Length says, and one that does not read is
// not waited for.
func TestCGIBodies(t *testing.T) {
	dir := cgiTree(t, map[string]string{
		"count.sh":  "#!/bin/sh\nn=$(wc -c | tr -d ' ')\nprintf \"X-A: b\\n\\n$CONTENT_LENGTH $n\"\n",
		"ignore.sh": "#!/bin/sh\nprintf 'X-A: b\\n\\nignored'\n",
	})
	cfg := loopback()
	cfg.Modifier1, cfg.CGI.Dirs = 9, []CGIDir{{Path: dir}}
	site, _ := origins(t, cfg)
	_, addr := start(t, cfg, site)
	for _, size := range []int64{0, 5, 100_000, 5 << 20} {
		for _, known := range []bool{true, false} {
			for _, script := range []string{"count", "ignore"} {
				req, _ := http.NewRequestWithContext(t.Context(), "POST", "http://"+addr+"/"+script+".sh", io.LimitReader(endless{}, size))
				if known {
					req.ContentLength = size
				}
				if known && size == 0 {
					req.Body = http.NoBody
				}
				resp, err := http.DefaultClient.Do(req)
				if err != nil {
					if script == "ignore" && size > 100_000 {
						continue // the connection ended in the middle of what nobody wants
					}
					t.Fatal(err)
				}
				got, _ := io.ReadAll(resp.Body)
				resp.Body.Close()
				want := fmt.Sprintf("%d %d", size, size)
				if script == "ignore" {
					want = "ignored"
				}
				if string(got) != want {
					t.Errorf("%s, %d bytes (known: %v): %q, want %q", script, size, known, got, want)
				}
			}
		}
	}
}

// A script that begins its answer before it reads gets its body all the same, also when the client waits to be
// told to go on.
func TestCGIAnswersFirst(t *testing.T) {
	dir := cgiTree(t, map[string]string{"early.sh": "#!/bin/sh\nprintf 'X-A: b\\n\\n'\nwc -c\n"})
	cfg := loopback()
	cfg.Modifier1, cfg.CGI.Dirs = 9, []CGIDir{{Path: dir}}
	site, _ := origins(t, cfg)
	_, addr := start(t, cfg, site)
	for _, size := range []int{5, 200_000} {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		c.SetDeadline(time.Now().Add(time.Minute))
		fmt.Fprintf(c, "POST /early.sh HTTP/1.1\r\nHost: x\r\nConnection: close\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n", size)
		in := bufio.NewReader(c)
		if _, err := in.Peek(1); err != nil { // "continue", or the answer's head
			t.Fatal(err)
		}
		go io.Copy(c, io.LimitReader(endless{}, int64(size)))
		if all, _ := io.ReadAll(in); !strings.Contains(string(all), "200 OK") || !strings.Contains(string(all), strconv.Itoa(size)+"\n") {
			t.Errorf("%d bytes are answered %q", size, all)
		}
		c.Close()
	}
}

// gone says that a process has ended, whether or not somebody has asked how.
func gone(pid int) bool {
	if err := syscall.Kill(pid, 0); errors.Is(err, syscall.ESRCH) {
		return true
	}
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return true
	}
	_, rest, _ := strings.Cut(string(stat), ") ")
	return strings.HasPrefix(rest, "Z")
}

// A script that never begins is a 504, one that cannot be started a 502.
func TestCGIFailures(t *testing.T) {
	dir := cgiTree(t, map[string]string{"silent.sh": "#!/bin/sh\nexec sleep 3600\n", "noexec.sh": "#!/no/such/program\n"})
	cfg := Config{Modifier1: 9, CGI: CGI{Dirs: []CGIDir{{Path: dir}}, Timeout: 50 * time.Millisecond}}
	site, _ := origins(t, cfg)
	for target, want := range map[string]int{"/silent.sh": 504, "/noexec.sh": 502} {
		if got := ask(site, "GET", target); got.Code != want {
			t.Errorf("%s = %d, want %d", target, got.Code, want)
		}
	}
}

func TestMountMistakes(t *testing.T) {
	for target, want := range map[string]string{
		"app.py":      "runs as a daemon",
		"http:":       "the address is missing",
		"uwsgi:h:1,1": "MODIFIER1,MODIFIER2",
	} {
		_, err := NewOrigins(Config{Mounts: []Mount{{Prefix: "/x", Target: target, Where: "a.ini:3"}}}, quiet)
		if err == nil || !strings.Contains(err.Error(), want) || !strings.HasPrefix(err.Error(), "a.ini:3: ") {
			t.Errorf("mount = /x=%s: %v, want it to say %q", target, err, want)
		}
	}
	cfg := Config{
		Static: Static{Mode: "apache", Maps: []StaticMap{{Prefix: "s", Dir: "/d", Where: "a.ini:1"}}, Gzip: Compressed{Regexes: []string{"("}}, Expires: []Expires{{Of: expiresFile, Test: "(", Where: "a.ini:2"}}},
		CGI:    CGI{Dirs: []CGIDir{{Mount: "x", Path: "/d", Where: "a.ini:4"}}},
	}
	err := cfg.Check()
	for _, want := range []string{"a.ini:1: ", "fileserve-mode", "a.ini:2: ", "a.ini:4: "} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Check() = %v, want it to say %q", err, want)
		}
	}
}

func FuzzCGIHead(f *testing.F) {
	f.Add("Status: 404 Not Found\nLocation: x\n\nbody")
	f.Add("HTTP/1.1 200 OK\r\n\r\n")
	f.Add("HTTP/1.1 200 O\rK\n\n") // a phrase of two lines, to some
	f.Add("Content-Length: -1\n\n")
	f.Add("Content-Length: +5\nContent-Length: 7\n\n")
	f.Fuzz(func(t *testing.T, text string) {
		status, phrase, head, err := readCGIHead(bufio.NewReader(strings.NewReader(text)))
		if err != nil {
			return
		}
		if status < 200 || status > 999 || phrase != "" && strings.ContainsAny(phrase, "\r\n") || head["Status"] != nil {
			t.Errorf("readCGIHead(%q) = %d %q %v", text, status, phrase, head)
		}
		for _, lines := range head {
			for _, line := range lines {
				if strings.ContainsAny(line, "\r\n") {
					t.Errorf("readCGIHead(%q) has a header of two lines: %q", text, line)
				}
			}
		}
		if n := contentLength(head); len(head["Content-Length"]) > 1 || n >= 0 && head.Get("Content-Length") != strconv.FormatInt(n, 10) {
			t.Errorf("readCGIHead(%q) has the lengths %q", text, head["Content-Length"])
		}
	})
}
