//go:build integration

package gateway

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/docpage"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

// proxyPair is a node that runs a recipe, and an nginx with the same upstreams and files.
type proxyPair struct {
	t             *testing.T
	section       string
	firstLines    string   // lines of other recipes, which precede those of this one
	lastLines     string   // lines that follow those of this recipe
	dir           string   // replaces /etc/cohort and /srv
	replacements  []string // old, new pairs for both configurations
	nginxHTTP     string   // further directives of the http block
	cohort, nginx proxyAddrs
	node          *harness.Node // the latest one started
}

type proxyAddrs struct{ plain, secure string }

// proxyRequest is a request that is sent without normalization. The default is a GET for example.org.
type proxyRequest struct {
	method, target, host string
	header               string // lines that end in CRLF
	body                 string
	secure               bool
}

// proxyResult is what the client and the upstream received.
type proxyResult struct {
	summary string // the status, followed by the redirect's URL, the upstream's name and target, or the file's text
	headers string // the upstream's report of the method, body size and headers, and the response's X- headers
}

// newProxyPair writes the files and starts the upstreams that the recipes name. It does not start the proxies.
func newProxyPair(t *testing.T, section string) *proxyPair {
	p := &proxyPair{t: t, section: section, dir: t.TempDir()}
	testenv.WriteSelfSigned(t, filepath.Join(p.dir, "localhost"))
	p.write("admins", "alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n")
	p.replace("/etc/cohort/cert.pem", p.dir+"/localhost.crt")
	p.replace("/etc/cohort/key.pem", p.dir+"/localhost.key")
	p.replace("/etc/cohort", p.dir)
	p.replace("/srv", p.dir)

	for _, port := range []string{"8000", "8001"} {
		upstream := httptest.NewServer(reportingUpstream(port))
		t.Cleanup(upstream.Close)
		p.replace("127.0.0.1:"+port, upstream.Listener.Addr().String())
	}
	return p
}

// reportingUpstream describes each request in response headers. It redirects to the parameter "to", and never responds to /stall.
func reportingUpstream(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		size, err := io.Copy(io.Discard, r.Body)
		if err != nil || r.URL.Path == "/stall" {
			<-r.Context().Done()
			return
		}

		r.Header.Del("Connection")
		if r.TLS != nil {
			r.Header.Set("Sni", r.TLS.ServerName)
		}
		w.Header().Set("Seen-Target", name+" "+r.RequestURI)
		w.Header().Set("Seen-Request", fmt.Sprintf("%s %s size=%d%s", r.Method, r.Host, size, formatHeaders(r.Header, "")))
		w.Header().Set("X-Powered-By", "test")
		w.Header().Set("X-Frame-Options", "SAMEORIGIN")

		if to := r.URL.Query().Get("to"); to != "" {
			w.Header().Set("Location", to)
			w.WriteHeader(http.StatusFound)
		}
	}
}

func formatHeaders(header http.Header, prefix string) string {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(header)) {
		if strings.HasPrefix(name, prefix) {
			fmt.Fprintf(&text, " %s=%v", name, header[name])
		}
	}
	return text.String()
}

func (p *proxyPair) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *proxyPair) replace(from, to string) {
	p.replacements = append(p.replacements, from, to)
}

func (p *proxyPair) write(name, text string) {
	path := filepath.Join(p.dir, name)
	p.must(os.MkdirAll(filepath.Dir(path), 0o700))
	harness.WriteFile(p.t, path, text)
}

// start runs both proxies. Each argument is the content of one server block of nginx, and the first is the default.
func (p *proxyPair) start(servers ...string) {
	p.startNginx(servers)
	p.startCohort()
}

// startCohort runs the recipe, for which cohort check must have no notice.
func (p *proxyPair) startCohort() {
	t := p.t
	p.cohort = proxyAddrs{testenv.FreeAddr(t), testenv.FreeAddr(t)}
	ini := docpage.Block(t, proxyRecipesPage, p.section, "ini")
	ini = strings.Replace(ini, "[cohort]\n", "[cohort]\n"+p.firstLines, 1) + p.lastLines
	ini = strings.NewReplacer(p.replacements...).Replace(ini)
	ini = strings.NewReplacer("= :80\n", "= "+p.cohort.plain+"\n", "= :443,", "= "+p.cohort.secure+",").Replace(ini)
	c := harness.NewCluster(t, 1, ini, nil)

	var report struct{ Notices []string }
	out, code := c.Cohort("check", "--json", c.File)
	err := json.Unmarshal([]byte(out), &report)
	if err != nil || code != 0 || len(report.Notices) > 0 {
		t.Errorf("cohort check must report no error and no notice:\n%s", out)
	}

	node := c.Nodes[0]
	p.node = node
	node.HTTP = "" // the recipe has the listeners
	node.Wrapper = []string{"env", "SSL_CERT_FILE=" + p.dir + "/localhost.crt"}
	node.Start()
	harness.WaitUntil(t, "the node is ready", func() bool { return strings.Contains(node.Log.String(), "node ready") })
}

// nginxForwarding makes nginx send the headers that cohort sends by default.
const nginxForwarding = `
	proxy_set_header Host $http_host;
	proxy_set_header X-Forwarded-For $remote_addr;
	proxy_set_header X-Forwarded-Proto $secure_scheme;
	proxy_set_header Remote-User $remote_user;`

func (p *proxyPair) startNginx(servers []string) {
	t := p.t
	p.nginx = proxyAddrs{testenv.FreeAddr(t), testenv.FreeAddr(t)}
	conf := `daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
	http {
		access_log off; port_in_redirect off; proxy_http_version 1.1;
		ssl_certificate /etc/cohort/cert.pem; ssl_certificate_key /etc/cohort/key.pem;
		map $https $secure_scheme { on https; }` + nginxForwarding + p.nginxHTTP
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} { // the defaults need root
		conf += kind + "_temp_path " + kind + ";\n"
	}
	for _, server := range servers {
		conf += fmt.Sprintf("server { listen %s; listen %s ssl; %s }\n", p.nginx.plain, p.nginx.secure, server)
	}

	dir := t.TempDir()
	harness.WriteFile(t, filepath.Join(dir, "nginx.conf"), strings.NewReplacer(p.replacements...).Replace(conf+"}\n"))
	cmd := exec.Command(testenv.RequireProgram(t, "nginx"), "-p", dir, "-c", "nginx.conf")
	testservers.Run(t, cmd, func() bool { return harness.AcceptsConnections(p.nginx.plain) })
}

func (a proxyAddrs) dial(secure bool) (net.Conn, error) {
	if secure {
		return tls.Dial("tcp", a.secure, &tls.Config{InsecureSkipVerify: true})
	}
	return net.Dial("tcp", a.plain)
}

func (p *proxyPair) send(to proxyAddrs, r proxyRequest) proxyResult {
	p.t.Helper()
	var writer sync.WaitGroup
	defer writer.Wait()
	conn, err := to.dial(r.secure)
	p.must(err)
	defer conn.Close()
	p.must(conn.SetDeadline(time.Now().Add(20 * time.Second)))

	base := &url.URL{Scheme: "http", Host: cmp.Or(r.host, "example.org")}
	if r.secure {
		base.Scheme = "https"
	}
	writer.Go(func() { // a proxy may respond without reading the body
		fmt.Fprintf(conn, "%s %s HTTP/1.1\r\nHost: %s\r\n%s\r\n%s", cmp.Or(r.method, "GET"), r.target, base.Host, r.header, r.body)
	})

	reader := bufio.NewReader(conn)
	if _, err := reader.Peek(1); err == io.EOF {
		return proxyResult{summary: "closed"}
	}
	resp, err := http.ReadResponse(reader, &http.Request{Method: r.method, URL: base})
	p.must(err)
	body, err := io.ReadAll(resp.Body)
	p.must(err)

	result := proxyResult{summary: fmt.Sprint(resp.StatusCode)}
	for _, location := range resp.Header["Location"] {
		resolved, err := base.Parse(location)
		p.must(err)
		result.summary += " " + resolved.String()
	}
	if target := resp.Header.Get("Seen-Target"); target != "" {
		result.headers = resp.Header.Get("Seen-Request") + " |" + formatHeaders(resp.Header, "X-")
		if resp.StatusCode == http.StatusOK {
			result.summary += " " + target
		}
	}
	if strings.HasPrefix(string(body), "file:") { // each proxy has its own error pages
		result.summary += " " + string(body)
	}
	return result
}

// same checks that both proxies give the same result, with the summary want.
func (p *proxyPair) same(r proxyRequest, want string) {
	p.t.Helper()
	cohort, nginx := p.expect(r, want, want)
	if cohort.headers != nginx.headers {
		p.t.Errorf("%s: the headers differ:\ncohort: %s\nnginx:  %s", r.target, cohort.headers, nginx.headers)
	}
}

// expect checks the summary of each proxy. Tests call it directly for a known difference.
func (p *proxyPair) expect(r proxyRequest, wantCohort, wantNginx string) (cohort, nginx proxyResult) {
	p.t.Helper()
	cohort = p.send(p.cohort, r)
	if cohort.summary != wantCohort {
		p.t.Errorf("%s%s: cohort gives %q, want %q", r.host, r.target, cohort.summary, wantCohort)
	}

	nginx = p.send(p.nginx, r)
	if nginx.summary != wantNginx {
		p.t.Errorf("%s%s: nginx gives %q, want %q", r.host, r.target, nginx.summary, wantNginx)
	}
	return cohort, nginx
}
