//go:build integration

package operations

import (
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
)

// streamingApp is an upstream with long requests. /events is an event stream that costs 7, /socket is a WebSocket that
// returns its input, and /upload returns the body once it is complete.
type streamingApp struct {
	option     string        // the http-to line
	endStreams chan struct{} // the test closes it
}

func startStreamingApp(t *testing.T) *streamingApp {
	app := &streamingApp{endStreams: make(chan struct{})}
	mux := http.NewServeMux()
	mux.HandleFunc("/", func(http.ResponseWriter, *http.Request) {})

	mux.HandleFunc("/events", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		w.Header().Set("Trailer", "X-Cost")
		io.WriteString(w, "data: first\n\n")
		w.(http.Flusher).Flush()

		select {
		case <-app.endStreams:
			io.WriteString(w, "data: last\n\n")
			w.Header().Set("X-Cost", "7")
		case <-r.Context().Done():
		}
	})

	mux.HandleFunc("/socket", func(w http.ResponseWriter, _ *http.Request) {
		conn, buffer, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()

		io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		io.Copy(conn, buffer)
	})

	mux.HandleFunc("/upload", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the client checks it
		w.Write(body)
	})

	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	app.option = "http-to = " + server.URL + "\n"
	return app
}

// finish ends the event streams, and checks that they are complete.
func (a *streamingApp) finish(t *testing.T, streams ...*http.Response) {
	t.Helper()
	close(a.endStreams)
	for _, stream := range streams {
		if body, err := io.ReadAll(stream.Body); err != nil || string(body) != "data: first\n\ndata: last\n\n" {
			t.Errorf("the event stream has %q, %v; want both events", body, err)
		}
	}
}

// startIssuer starts a JWKS server. It returns the arguments of a jwt action, and a valid Authorization header.
func startIssuer(t *testing.T) (server *httptest.Server, args, authorization string) {
	public, private, _ := ed25519.GenerateKey(nil)
	encode := base64.RawURLEncoding.EncodeToString
	server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"keys":[{"kty":"OKP","crv":"Ed25519","x":"`+encode(public)+`"}]}`)
	}))
	t.Cleanup(server.Close)

	token := encode([]byte(`{"alg":"EdDSA"}`)) + "." + encode([]byte(`{"iss":"i","aud":"a","exp":9999999999}`))
	return server, "iss=i,aud=a,jwks=" + server.URL, "Bearer " + token + "." + encode(ed25519.Sign(private, []byte(token)))
}

// keyState returns the state of the key k of the limit api.
func keyState(p *harness.Node) api.LimitKeyState {
	t := p.Cluster.T
	t.Helper()
	state, err := api.NewClient(p.Data).ShowLimitKey(t.Context(), "api", api.LimitKey{Key: "k"})
	if err != nil {
		t.Fatal(err)
	}
	return state
}

// limitedGateway returns a configuration that applies the limit api, with the constant key k, to every request.
func limitedGateway(perHour int, settings string) string {
	return fmt.Sprintf("%sdisable-logging = true\nlimit = name=api,key=k,rate=%d/h%s\nroute-run = limit:api\n", plainGateway, perHour, settings)
}

func TestSwapKeepsStreamWebSocketUploadAndLeaders(t *testing.T) {
	t.Parallel()
	const rate = 1_000_000
	app := startStreamingApp(t)
	c := harness.NewCluster(t, 3, limitedGateway(rate, "")+app.option, nil)
	c.StartHealthy()
	p := c.Leader("cache")
	url := "http://" + p.HTTP

	terms := func() (text string) {
		s, err := p.Status()
		if err != nil {
			t.Fatal(err)
		}
		for _, g := range s.RaftGroups {
			text += fmt.Sprintf("%s: %s in term %d; ", g.Name, g.Leader, g.Term)
		}
		return text
	}

	start := heartbeat.Now()
	before := terms()

	stream := httpcheck.OpenResponse(t, url+"/events", 200)
	socket := httpcheck.OpenResponse(t, url+"/socket", 101, "Connection", "Upgrade", "Upgrade", "websocket").Body.(io.ReadWriter)
	upload, err := net.Dial("tcp", p.HTTP)
	if err != nil {
		t.Fatal(err)
	}
	defer upload.Close()
	io.WriteString(upload, "POST /upload HTTP/1.1\r\nHost: n\r\nConnection: close\r\nContent-Length: 10\r\n\r\n")

	load := httpcheck.StartLoad(p.HTTP, "/", 2, false)
	defer load.Stop()
	for i := range 10 {
		served := load.Succeeded.Load()
		harness.WaitUntil(t, "more requests", func() bool { return load.Succeeded.Load() > served+10 })
		p.ReloadWith(limitedGateway(rate+1+i, "")+app.option, "swap")
		if got := httpcheck.OpenResponse(t, url, 200).Header.Get("X-RateLimit-Limit"); got != strconv.Itoa(rate+1+i) {
			t.Errorf("the limit is %q, want %d", got, rate+1+i)
		}

		fmt.Fprint(upload, i)
		fmt.Fprint(socket, i)
		if echo, err := io.ReadAll(io.LimitReader(socket, 1)); string(echo) != strconv.Itoa(i) {
			t.Fatalf("the WebSocket returned %q, %v; want %d", echo, err, i)
		}
	}
	load.Stop()

	app.finish(t, stream)
	if text, err := io.ReadAll(upload); !regexp.MustCompile(`(?s)^HTTP/1.1 200 .*\n0123456789$`).Match(text) {
		t.Errorf("the upload returned %q, %v", text, err)
	}
	if failure := load.FirstFailure.Load(); failure != nil {
		t.Errorf("%d requests failed, the first with %s", load.Failed.Load(), *failure)
	}
	if after := terms(); after != before {
		if err := fmt.Errorf("the leaders are %swant %s", after, before); !excusedByStall(c, start, err) {
			t.Error(err)
		}
	}
}

func TestSwapKeepsSlotsAndSettlesOldRequests(t *testing.T) {
	t.Parallel()
	const settings = ",concurrency=5,cost=100,settle=X-Cost"
	app := startStreamingApp(t)
	p := harness.StartNode(t, limitedGateway(1000, settings)+app.option)
	url := "http://" + p.HTTP + "/events"

	var streams []*http.Response
	for range 5 {
		streams = append(streams, httpcheck.OpenResponse(t, url, 200))
	}
	p.ReloadWith(limitedGateway(2000, settings)+app.option, "swap")
	httpcheck.OpenResponse(t, url, 429)

	app.finish(t, streams...)
	harness.WaitUntil(t, "the slots are free and the usage is 5 × 7", func() bool {
		state := keyState(p)
		return state.InFlight == 0 && state.Rates[0].Used == 5*7
	})
	httpcheck.OpenResponse(t, url, 200)
}

func TestSwapRolloutsKeepFloodedLimitExact(t *testing.T) {
	t.Parallel()
	const limit = 10_000
	app := startStreamingApp(t)
	ini := func(rate int) string {
		return limitedGateway(rate, ",unavailable=closed") + "route-run = countas:all\n" + app.option
	}

	var metrics []string
	c := harness.NewCluster(t, 3, ini(limit), func(i int) []string {
		metrics = append(metrics, testenv.FreeAddr(t))
		return []string{"--http-metrics", metrics[i]}
	})
	c.StartHealthy()

	var loads []*httpcheck.Load
	for _, p := range c.Nodes {
		load := httpcheck.StartLoad(p.HTTP, "/", 2, true)
		defer load.Stop()
		loads = append(loads, load)
	}
	admitted := func() int64 { return loads[0].Succeeded.Load() + loads[1].Succeeded.Load() + loads[2].Succeeded.Load() }

	totals := make([]map[string]float64, len(c.Nodes))
	checkTotals := func() {
		for i, addr := range metrics {
			now := httpcheck.ScrapeTotals(t, addr)
			for name, was := range totals[i] {
				if now[name] < was {
					t.Errorf("%s of %s fell from %v to %v", name, c.Nodes[i].Name, was, now[name])
				}
			}
			totals[i] = now
		}
	}

	for i := range 20 {
		harness.WriteFile(t, c.File, ini([]int{limit * 9 / 10, limit}[i%2]))
		out, code := c.Cohort("reload", "--all", "--json", "--settle", "0", "--data", c.Nodes[0].Data)
		if code != 0 || strings.Count(out, `"method": "swap"`) != 3 {
			t.Fatalf("rollout %d exited with %d, want three swaps:\n%s", i, code, out)
		}
		checkTotals()
	}
	t.Logf("%d requests were admitted during the rollouts", admitted())

	harness.WaitUntil(t, "the whole limit is admitted", func() bool { return admitted() >= limit })
	for _, load := range loads {
		refused := load.Failed.Load()
		harness.WaitUntil(t, "more refusals", func() bool { return load.Failed.Load() > refused+20 })
		load.Stop()
	}

	checkTotals()
	if rate := keyState(c.Nodes[0]).Rates[0]; admitted() != limit || rate.Used != limit || rate.HeldBack != 0 {
		t.Errorf("%d requests were admitted, and the key has %+v; want %d and nothing held back", admitted(), rate, limit)
	}

	for i, load := range loads {
		for result, want := range map[string]int64{"allowed": load.Succeeded.Load(), "refused": load.Failed.Load()} {
			if got := totals[i][`cohort_limit_requests_total{limit="api",result="`+result+`"}`]; int64(got) != want {
				t.Errorf("%s counts %v requests as %s, want %d", c.Nodes[i].Name, got, result, want)
			}
		}
	}
}

func TestSwapAppliesRuleToOpenConnections(t *testing.T) {
	t.Parallel()
	for _, major := range []int{1, 2} {
		server := httptest.NewUnstartedServer(nil) // provides a certificate, and a client that trusts it
		server.EnableHTTP2 = major == 2
		server.StartTLS()
		server.Close()
		cert, key := harness.WriteKeyPair(t, server.TLS.Certificates[0])
		addr := testenv.FreeAddr(t)
		c := harness.NewCluster(t, 1, plainGateway+"route-run = return:200\n", func(int) []string {
			return []string{"--https", addr + "," + cert + "," + key}
		})

		c.StartAll()
		harness.WaitUntil(t, "the node listens", func() bool { return strings.Contains(c.Nodes[0].Log.String(), "node ready") })

		reused := false
		ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{GotConn: func(c httptrace.GotConnInfo) { reused = c.Reused }})
		expect := func(status int) {
			t.Helper()
			req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+addr+"/private", nil) // the URL is valid
			resp, err := server.Client().Do(req)
			if err != nil || resp.StatusCode != status || resp.ProtoMajor != major {
				t.Fatalf("%+v, %v; want %d over HTTP/%d", resp, err, status, major)
			}
			io.Copy(io.Discard, resp.Body)
			resp.Body.Close()
		}

		expect(200)
		c.Nodes[0].ReloadWith(plainGateway+"route = ^/private return:403\nroute-run = return:200\n", "swap")
		expect(403)
		if !reused {
			t.Errorf("the reload closed the HTTP/%d connection", major)
		}
	}
}

// TestRolloutOfDeadUpstreamStopsAtOneNode and TestRolloutKeepsPlansAndLimitsWithKeys cover the swaps that a rollout stops.
func TestSwapOfInvalidRuleChangesNothing(t *testing.T) {
	t.Parallel()
	p := harness.StartNode(t, limitedGateway(100, "")+"route-run = return:200\n")
	c := p.Cluster
	changed := limitedGateway(200, "") + "route = ^/$ return:403\n"

	for _, rule := range []string{"( return:404", "^/a nosuch:", "^/a limit:nosuch", "^/a goto:nosuch"} {
		harness.WriteFile(t, c.File, changed+"route = "+rule+"\n")
		if out, code := c.Cohort("reload", "--data", p.Data); code != 1 || !strings.Contains(out, "nothing was changed") {
			t.Errorf("reload with the rule %q exited with %d: %s", rule, code, out)
		}

		httpcheck.OpenResponse(t, "http://"+p.HTTP, 200)
		if rate := keyState(p).Rates[0]; rate.Limit != 100 {
			t.Errorf("after the rule %q, the rate is %s", rule, rate.Rate)
		}
	}

	p.ReloadWith(changed, "swap")
	httpcheck.OpenResponse(t, "http://"+p.HTTP, 403)
}

func TestSwapOnSIGHUPNotifiesAndKeepsThrottlesAndKeySets(t *testing.T) {
	t.Parallel()
	path := fmt.Sprintf("@cohort-notify-%d", testenv.FreePort(t))
	systemd, err := net.ListenPacket("unixgram", path)
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()

	awaitNotification := func(prefix string) {
		t.Helper()
		systemd.SetDeadline(time.Now().Add(harness.WaitTimeout))
		for message := make([]byte, 4096); !strings.HasPrefix(string(message), prefix); {
			if _, _, err := systemd.ReadFrom(message); err != nil {
				t.Fatalf("wait for %s: %v", prefix, err)
			}
		}
	}

	issuer, jwt, bearer := startIssuer(t)
	base := "[cohort]\nauth-throttle = pair=1/300,ban=300,scope=node\ntrusted-proxies = 127.0.0.1\n" +
		"route = ^/login basicauth:staff,joe:welcome\nroute = ^/token jwt:" + jwt + "\n"
	p := harness.StartNode(t, base+"route-run = return:200\n", "NOTIFY_SOCKET="+path)
	awaitNotification("READY=1")

	login := func(password string, status int) {
		t.Helper()
		basic := "Basic " + base64.StdEncoding.EncodeToString([]byte("joe:"+password))
		httpcheck.OpenResponse(t, "http://"+p.HTTP+"/login", status, "Authorization", basic, "X-Forwarded-For", "192.0.2.1")
	}

	httpcheck.OpenResponse(t, "http://"+p.HTTP+"/token", 200, "Authorization", bearer)
	issuer.Close()
	login("wrong", 401)
	login("welcome", 429)

	for status := 201; status <= 203; status++ {
		harness.WriteFile(t, p.Cluster.File, fmt.Sprintf("%sroute-run = return:%d\n", base, status))
		p.Signal(syscall.SIGHUP)
		awaitNotification("RELOADING=1")
		awaitNotification("READY=1")

		httpcheck.OpenResponse(t, "http://"+p.HTTP+"/token", status, "Authorization", bearer)
		login("welcome", 429)
	}

	p.Stop()
	if starts := strings.Count(p.Log.String(), "node ready"); starts != 1 {
		t.Errorf("the binary started %d times, want once", starts)
	}
}

func TestReloadRevokesTokenThatIsRemovedFromItsFile(t *testing.T) {
	t.Parallel()
	const kept, removed = "a-token-that-stays-in-the-file", "a-token-that-leaves-the-file"
	addr, file := testenv.FreeAddr(t), filepath.Join(t.TempDir(), "tokens")
	harness.WriteFile(t, file, "read:"+kept+"\nread:"+removed+"\n")
	ini := "[cohort]\napi = " + addr + "\napi-token-file = " + file + "\n"
	p := harness.StartNode(t, ini)
	url := "http://" + addr + "/v1/status"

	p.ReloadWith(ini, "swap")
	httpcheck.OpenResponse(t, url, 200, "Authorization", "Bearer "+removed)

	harness.WriteFile(t, file, "read:"+kept+"\n")
	p.ReloadWith(ini, "exec")
	httpcheck.OpenResponse(t, url, 401, "Authorization", "Bearer "+removed)
	httpcheck.OpenResponse(t, url, 200, "Authorization", "Bearer "+kept)
	p.ReloadWith(ini, "swap")
}

// A node reveals its goroutines only when it exits, so the baseline is another node after two swaps.
func TestSwapsLeakNothing(t *testing.T) {
	t.Parallel()
	app := startStreamingApp(t)
	_, jwt, bearer := startIssuer(t)
	ini := func(i int) string {
		text := limitedGateway(1_000_000+i, "") + app.option + "route = ^/login basicauth:staff,joe:welcome\nroute-run = jwt:" + jwt + "\n"
		for j := range 20 { // makes a leaked policy large enough to show
			text += fmt.Sprintf("route = ^/%d/%d/[a-z]{50} return:403\n", i, j)
		}
		return text
	}

	measure := func(swaps int) (goroutines, descriptors, heapMB int) {
		p := harness.StartNode(t, ini(0), "GODEBUG=gctrace=1", "GOGC=50")
		client := api.NewClient(p.Data)
		for i := range swaps {
			harness.WriteFile(t, p.Cluster.File, ini(i+1))
			if u, err := client.Upgrade(t.Context(), api.UpgradeRequest{Reload: true}); err != nil || u.Method != api.MethodSwap {
				t.Fatalf("reload: %+v, %v; want a swap", u, err)
			}
			httpcheck.OpenResponse(t, "http://"+p.HTTP, 200, "Authorization", bearer)
		}

		// The second collection also empties the pools.
		offset := len(p.Log.String())
		liveHeap := regexp.MustCompile(`->(\d+) MB`)
		var collections [][]string
		harness.WaitUntil(t, "three garbage collections", func() bool {
			httpcheck.OpenResponse(t, "http://"+p.HTTP, 401, "X-Garbage", strings.Repeat("a", 30_000)).Body.Close()
			collections = liveHeap.FindAllStringSubmatch(p.Log.String()[offset:], -1)
			return len(collections) >= 3
		})
		heapMB, _ = strconv.Atoi(collections[2][1])

		open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.Cmd.Process.Pid))
		if err != nil {
			t.Fatal(err)
		}

		p.Signal(syscall.SIGQUIT)
		<-p.Done
		goroutines = strings.Count(p.Log.String(), "\ncreated by ")
		t.Logf("after %d swaps: %d goroutines, %d descriptors, %d MB of live heap", swaps, goroutines, len(open), heapMB)
		return goroutines, len(open), heapMB
	}

	// The margins cover periodic work and connections that are closing.
	baseGoroutines, baseDescriptors, baseHeap := measure(2)
	goroutines, descriptors, heap := measure(200)
	if baseGoroutines == 0 || goroutines > baseGoroutines+15 || descriptors > baseDescriptors+8 || heap > baseHeap+2 {
		t.Error("200 swaps leave more behind than two")
	}
}

// Each WebSocket keeps the policy under which it was opened.
func TestSwapsWithLastingWebSocketsKeepNoDirectoryOpen(t *testing.T) {
	t.Parallel()
	const maps, reloads = 40, 20
	dir := t.TempDir()
	harness.WriteFile(t, filepath.Join(dir, "file"), "text")
	ini := "[cohort]\n" + startStreamingApp(t).option
	for i := range maps {
		ini += fmt.Sprintf("static-map = /%d=%s\n", i, dir)
	}

	p := harness.StartNode(t, ini)
	var sockets []io.ReadWriter
	for reload := range reloads {
		for i := range maps {
			httpcheck.OpenResponse(t, fmt.Sprintf("http://%s/%d/file", p.HTTP, i), http.StatusOK).Body.Close()
		}
		socket := httpcheck.OpenResponse(t, "http://"+p.HTTP+"/socket", http.StatusSwitchingProtocols, "Connection", "Upgrade", "Upgrade", "websocket")
		sockets = append(sockets, socket.Body.(io.ReadWriter))
		p.ReloadWith(ini+fmt.Sprintf("route = ^/gone%d$ return:410\n", reload), "swap")
	}

	if open, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*/file", p.Cmd.Process.Pid)); len(open) > 0 {
		t.Errorf("the old policies keep %d directories open", len(open))
	}
	for _, socket := range sockets {
		io.WriteString(socket, "x")
		if _, err := socket.Read(make([]byte, 1)); err != nil {
			t.Errorf("a WebSocket has ended: %v", err)
		}
	}
}
