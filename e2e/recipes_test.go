//go:build integration

package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

// recipeCluster is three nodes and an application, configured by a recipe in docs/guides/rate-limit-recipes.md.
type recipeCluster struct {
	*testCluster
	front     string            // address for nginx or Caddy
	token     string            // with the scope use, if the recipe has an API
	served    atomic.Int64      // requests that reached the application
	routes    http.ServeMux     // further paths of the application
	localizer *strings.Replacer // replaces the page's addresses and paths with those of the test
}

// startRecipe starts the nodes with the ini block of the given section. The application echoes the request body. It
// responds with 401 if the query string is "wrong", and with 403 if it is "forbidden".
func startRecipe(t *testing.T, section string, beforeStart ...func(*testCluster)) *recipeCluster {
	t.Helper()
	c := &recipeCluster{testCluster: newTestCluster(t, 3, "", nil), front: testenv.FreeAddr(t)}
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if handler, pattern := c.routes.Handler(r); pattern != "" {
			handler.ServeHTTP(w, r)
			return
		}

		c.served.Add(1)
		if token := r.Header.Get("Cohort-Token"); token != "" && token != "forged" {
			t.Error("the application received the proxy's token")
		}

		body, _ := io.ReadAll(r.Body) // the client checks the echo
		switch r.URL.RawQuery {
		case "wrong":
			w.WriteHeader(http.StatusUnauthorized)
		case "forbidden":
			w.WriteHeader(http.StatusForbidden)
		}
		w.Write(body)
	}))
	t.Cleanup(app.Close)

	pairs := []string{
		"10.0.0.10", "127.0.0.1", "127.0.0.1:8000", app.Listener.Addr().String(), "/etc/cohort", c.dir,
		"listen 80", "listen " + c.front, "example.org", "http://" + c.front,
		"http-socket = :8080\n", "", "api = :9000\n", "", // each node gets its own on the command line
	}

	usesAPI := strings.Contains(recipeBlock(t, section, "ini"), "api = :9000\n")
	for i, p := range c.nodes {
		pairs = append(pairs, fmt.Sprintf("10.0.0.%d:8080", i+1), p.http)
		if usesAPI {
			addr := testenv.FreeAddr(t)
			p.args = []string{"--api", addr}
			pairs = append(pairs, fmt.Sprintf("10.0.0.%d:9000", i+1), addr)
		}
	}

	c.localizer = strings.NewReplacer(pairs...)
	if usesAPI {
		c.shell("Forward authentication")
		tokens, err := os.ReadFile(filepath.Join(c.dir, "tokens"))
		if err != nil {
			t.Fatal(err)
		}
		c.token = strings.TrimSpace(strings.TrimPrefix(string(tokens), "use:"))
		c.localizer = strings.NewReplacer(append(pairs, `"TOKEN"`, `"`+c.token+`"`)...)
	}

	writeFile(t, c.file, "[cohort]\n"+c.block(section, "ini"))
	for _, prepare := range beforeStart {
		prepare(c.testCluster)
	}
	c.startAll()
	c.awaitReady()
	return c
}

// recipeBlock returns the first code block of a language in a section of docs/guides/rate-limit-recipes.md.
func recipeBlock(t *testing.T, section, language string) string {
	t.Helper()
	return pageBlock(t, "guides/rate-limit-recipes.md", section, language)
}

// pageBlock returns the first code block of a language in a section of a page in docs.
func pageBlock(t *testing.T, name, section, language string) string {
	t.Helper()
	page := readPage(t, "docs/"+name)
	_, text, _ := strings.Cut(page, "\n## "+section+"\n")
	text, _, _ = strings.Cut(text, "\n##")
	_, text, _ = strings.Cut(text, "```"+language+"\n")
	text, _, found := strings.Cut(text, "```")
	if !found {
		t.Fatalf("docs/%s has no %s block in the section %q", name, language, section)
	}
	return text
}

// block returns a code block with the test's addresses. Rates per minute become rates per hour, so that no request
// expires during a slow run.
func (c *recipeCluster) block(section, language string) string {
	c.t.Helper()
	return regexp.MustCompile(`(\d)/m\b`).ReplaceAllString(c.localizer.Replace(recipeBlock(c.t, section, language)), "$1/h")
}

// shell runs the sh block of a section as on the first node's machine, and returns its output.
func (c *recipeCluster) shell(section string, env ...string) string {
	c.t.Helper()
	cmd := exec.Command("sh", "-ec", c.block(section, "sh"))
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(binary)+":"+os.Getenv("PATH"), "COHORT_DATA="+c.nodes[0].data)
	cmd.Dir, cmd.Env = c.dir, append(cmd.Env, env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		c.t.Fatalf("%s: %v\n%s", cmd.Args[2], err, out)
	}
	return string(out)
}

// startNginx runs nginx as a single process with the nginx block of a section.
func (c *recipeCluster) startNginx(section string) {
	c.t.Helper()
	dir := c.t.TempDir()
	conf := "daemon off; master_process off; pid nginx.pid; error_log stderr;\nevents {}\nhttp {\naccess_log off;\n"
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} { // the defaults need root
		conf += kind + "_temp_path " + kind + ";\n"
	}
	writeFile(c.t, filepath.Join(dir, "nginx.conf"), conf+c.block(section, "nginx")+"}\n")
	c.runProxy(exec.Command(testenv.RequireProgram(c.t, "nginx"), "-p", dir, "-c", "nginx.conf"))
}

// startCaddy runs Caddy with the caddyfile block of a section.
func (c *recipeCluster) startCaddy(section string) {
	c.t.Helper()
	dir := c.t.TempDir()
	file := filepath.Join(dir, "Caddyfile")
	writeFile(c.t, file, "{\n\tadmin off\n\tdefault_bind 127.0.0.1\n}\n"+c.block(section, "caddyfile"))
	cmd := exec.Command(testenv.RequireProgram(c.t, "caddy"), "run", "--config", file)
	cmd.Env = append(os.Environ(), "XDG_CONFIG_HOME="+dir, "XDG_DATA_HOME="+dir)
	c.runProxy(cmd)
}

func (c *recipeCluster) runProxy(cmd *exec.Cmd) {
	c.t.Helper()
	testservers.Run(c.t, cmd, func() bool { return acceptsConnections(c.front) })
}

// nodeURL returns the URL of a path on the nodes, round-robin.
func (c *recipeCluster) nodeURL(i int, path string) string {
	return "http://" + c.nodes[i%len(c.nodes)].http + path
}

// postFrom sends a POST request from a loopback address, with headers given as name, value pairs. It returns a response
// with status 0 if the request fails.
func postFrom(t *testing.T, source, url string, headers ...string) *http.Response {
	const payload = "payload"
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}
	client := http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true}}
	req, _ := http.NewRequest(http.MethodPost, url, strings.NewReader(payload)) // the URL is valid
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}

	resp, err := client.Do(req)
	if err != nil {
		t.Error(err)
		return &http.Response{}
	}
	defer resp.Body.Close()

	if body, err := io.ReadAll(resp.Body); resp.StatusCode == http.StatusOK && string(body) != payload {
		t.Errorf("POST %s: body %q, %v; want the application's echo", url, body, err)
	}
	return resp
}

// statusCounts is the number of responses by status code.
type statusCounts map[int]int

// expectStatuses sends as many requests as want counts, and compares their statuses with want.
func expectStatuses(t *testing.T, what string, want statusCounts, send func(i int) *http.Response) {
	t.Helper()
	total := 0
	for _, n := range want {
		total += n
	}
	if got := countStatuses(total, send); !maps.Equal(got, want) {
		t.Errorf("%s: responses by status %v, want %v", what, got, want)
	}
}

// expectRemainderAfterLoss sends the remaining requests of a client under the limit api, and 60 more. All of the
// remainder must be admitted, unless the lost node was busy and its allowance of 1 is held back. It returns the number of
// admitted requests.
func (c *recipeCluster) expectRemainderAfterLoss(lost *nodeProcess, client string, remainder int, send func(i int) *http.Response) int {
	c.t.Helper()
	got := countStatuses(remainder+60, send)
	if maps.Equal(got, statusCounts{200: remainder, 429: 60}) {
		return remainder
	}
	survivor := c.nodes[(slices.Index(c.nodes, lost)+1)%len(c.nodes)]
	s, err := api.NewClient(survivor.data).ShowLimitKey(c.t.Context(), "api", api.LimitKey{Key: client})
	if err != nil || s.Rates[0].HeldBack != 1 || !maps.Equal(got, statusCounts{200: remainder - 1, 429: 61}) {
		c.t.Errorf("without %s: responses by status %v, and the key shows %+v, %v; want %d admitted or held back", lost.name, got, s, err, remainder)
	}
	return got[200]
}

// countStatuses sends total requests, 16 at a time.
func countStatuses(total int, send func(i int) *http.Response) statusCounts {
	const senders = 16
	got := statusCounts{}
	var mu sync.Mutex
	var wg sync.WaitGroup

	for first := range senders {
		wg.Go(func() {
			for i := first; i < total; i += senders {
				status := send(i).StatusCode
				mu.Lock()
				got[status]++
				mu.Unlock()
			}
		})
	}

	wg.Wait()
	return got
}

// checkProxyAdmitsExactlyTheLimit checks a limit of 100 requests per address through the proxy, with three nodes and
// then without the Raft leader.
func (c *recipeCluster) checkProxyAdmitsExactlyTheLimit() {
	t, url := c.t, "http://"+c.front+"/orders"
	forger := func(source string) func(int) *http.Response {
		return func(i int) *http.Response {
			forged := fmt.Sprintf("203.0.113.%d", i%256)
			return postFrom(t, source, url+"?style=nginx", "X-Forwarded-For", forged, "X-Real-IP", forged,
				"X-Forwarded-Uri", "%", "Cohort-Token", "forged", "Authorization", "Bearer a-token-of-the-application")
		}
	}

	expectStatuses(t, "a client that forges its address", statusCounts{200: 100, 429: 200}, forger("127.0.0.2"))
	for _, p := range c.nodes {
		limits, err := api.NewClient(p.data).Limits(t.Context())
		if err != nil || len(limits) != 1 || limits[0].Allowed == 0 {
			t.Errorf("limits of %s = %+v, %v; want every node to admit some requests", p.name, limits, err)
		}
	}

	refusal := postFrom(t, "127.0.0.2", url)
	for name, want := range map[string]string{"Retry-After": `^[1-9]\d*$`, "RateLimit": `^"api";r=0;t=\d+$`, "RateLimit-Policy": `^"api";q=100;w=3600$`} {
		if got := strings.Join(refusal.Header.Values(name), ", "); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%s of a refusal = %q, want a match for %s", name, got, want)
		}
	}

	if got := postFrom(t, "127.0.0.3", url+"?forbidden"); got.StatusCode != http.StatusForbidden || got.Header.Get("Retry-After") != "" {
		t.Errorf("another client got %d with headers %v, want the application's 403", got.StatusCode, got.Header)
	}

	leader := c.leader("cache")
	leader.kill()
	admitted := c.expectRemainderAfterLoss(leader, "127.0.0.4", 100, forger("127.0.0.4"))
	expectStatuses(t, "the first client after the leader died", statusCounts{429: 10}, forger("127.0.0.2"))
	if got := c.served.Load(); got != int64(101+admitted) {
		t.Errorf("the application served %d requests, want %d", got, 101+admitted)
	}
}

func TestRecipeBehindNginx(t *testing.T) {
	c := startRecipe(t, "Behind nginx")
	c.startNginx("Behind nginx")
	c.checkProxyAdmitsExactlyTheLimit()
}

func TestRecipeNginxAuthRequest(t *testing.T) {
	c := startRecipe(t, "Forward authentication")
	c.startNginx("nginx auth_request")
	c.checkProxyAdmitsExactlyTheLimit()
}

func TestRecipeCaddyForwardAuth(t *testing.T) {
	c := startRecipe(t, "Forward authentication")
	c.startCaddy("Caddy forward_auth")
	c.checkProxyAdmitsExactlyTheLimit()
}

// If a check takes an idle connection while its own dial is pending, Caddy can dial the application instead, and pool that
// connection for later checks (caddyserver/caddy#7859). The race is rare, so the test checks for its precondition.
func TestCaddyRecipeReusesNoConnectionForChecks(t *testing.T) {
	var checks atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/livez":
			w.WriteHeader(http.StatusUnauthorized)
		case "/v1/forward-auth/api":
			checks.Add(1)
			if !r.Close {
				t.Error("Caddy keeps the connection of a check open")
			}
		}
	}))
	defer server.Close()

	c := &recipeCluster{testCluster: newTestCluster(t, 0, "", nil), front: testenv.FreeAddr(t)}
	addr := server.Listener.Addr().String()
	c.localizer = strings.NewReplacer("example.org", "http://"+c.front, "127.0.0.1:8000", addr,
		"10.0.0.1:9000", addr, "10.0.0.2:9000", addr, "10.0.0.3:9000", addr)
	c.startCaddy("Caddy forward_auth")

	got := rawStatuses(t, c.front, "GET / HTTP/1.1\r\nHost: "+c.front+"\r\n\r\n", 1)
	if !slices.Equal(got, []int{200}) || checks.Load() != 1 {
		t.Errorf("statuses %v after %d checks, want 200 after one check", got, checks.Load())
	}
}

// A stopped node accepts connections but never responds. The leader is the worst case, because the other nodes cannot
// respond either until they have elected a new one.
func TestForwardAuthRecipesSurviveStoppedNode(t *testing.T) {
	for section, startProxy := range map[string]func(*recipeCluster, string){
		"nginx auth_request": (*recipeCluster).startNginx,
		"Caddy forward_auth": (*recipeCluster).startCaddy,
	} {
		t.Run(section, func(t *testing.T) {
			c := startRecipe(t, "Forward authentication")
			startProxy(c, section)
			send := func(int) *http.Response { return postFrom(t, "127.0.0.2", "http://"+c.front+"/orders") }
			expectStatuses(t, "with three nodes", statusCounts{200: 32}, send) // leaves idle connections to the nodes
			leader := c.leader("cache")
			leader.signal(syscall.SIGSTOP)
			defer leader.kill()

			// The stop is asynchronous. A request that the node still counted would be counted again when the proxy retries it.
			if err := unix.Waitid(unix.P_PID, leader.cmd.Process.Pid, nil, unix.WSTOPPED|unix.WNOWAIT, nil); err != nil {
				t.Fatal(err)
			}
			c.expectRemainderAfterLoss(leader, "127.0.0.2", 68, send)
		})
	}
}

func TestRecipeLoginFailures(t *testing.T) {
	c := startRecipe(t, "Login failures")
	for i := range 12 {
		if got := postFrom(t, "127.0.0.2", c.nodeURL(i, "/login")).StatusCode; got != http.StatusOK {
			t.Fatalf("successful login %d: status %d, want 200", i+1, got)
		}
		waitUntil(t, "the login is refunded", func() bool { // the refund follows the response
			s, err := api.NewClient(c.nodes[i%3].data).ShowLimitKey(t.Context(), "login", api.LimitKey{Key: "127.0.0.2"})
			return err == nil && s.Rates[0].Remaining == 5
		})
	}

	expectStatuses(t, "parallel guesses", statusCounts{401: 5, 429: 45}, func(i int) *http.Response {
		return postFrom(t, "127.0.0.2", c.nodeURL(i, "/login?wrong"))
	})
}

func TestRecipeApplicationOnAnotherHost(t *testing.T) {
	const section = "An application on another host"
	testenv.RequireProgram(t, "curl")
	c := startRecipe(t, section)
	for i := range 12 {
		out := c.shell(section, "TOKEN="+c.token)
		if want := c.block(section, "json"); i == 0 && strings.Join(strings.Fields(out), "") != strings.TrimSpace(want) {
			t.Errorf("first response = %s, want %s", out, want)
		}
		var d api.LimitDecision
		if err := json.Unmarshal([]byte(out), &d); err != nil || d.Allowed != (i < 10) || d.Allowed == (d.RetryAfter > 0) {
			t.Errorf("response %d = %s, %v; want the first 10 allowed, and a retry time for the rest", i+1, out, err)
		}
	}
}

func TestRecipeShadowRollout(t *testing.T) {
	const section = "Rolling out a limit"
	c := startRecipe(t, section)
	send := func(i int) *http.Response { return postFrom(t, "127.0.0.2", c.nodeURL(i, "/")) }
	expectStatuses(t, "shadow mode", statusCounts{200: 130}, send)

	// A shadow limit does not wait for reports, so each node's allowance of 1 can be counted as allowed too.
	if out := c.shell(section); !regexp.MustCompile(`127\.0\.0\.2 +(100 +30|101 +29|102 +28|103 +27)\n`).MatchString(out) {
		t.Errorf("cohort limit top printed %q, want 100 to 103 of the 130 requests of 127.0.0.2 allowed, and the rest refused", out)
	}

	writeFile(t, c.file, "[cohort]\n"+strings.Replace(c.block(section, "ini"), ",mode=shadow", "", 1))
	for _, p := range c.nodes {
		if out, code := c.cohort("reload", "--data", p.data); code != 0 {
			t.Fatalf("reload of %s exited with %d: %s", p.name, code, out)
		}
	}
	c.awaitReady()
	expectStatuses(t, "after the reload", statusCounts{429: 30}, send)
}
