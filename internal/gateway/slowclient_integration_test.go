//go:build integration

package gateway

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/testenv"
)

const bigResponseApp = `from flask import Flask
app = Flask(__name__)
@app.route('/big')
def big(): return b'x' * (20 << 20)
@app.route('/')
def home(): return 'home\n'
`

func TestUnreadResponseDoesNotHoldGunicornWorker(t *testing.T) {
	gunicorn := testenv.RequireProgram(t, "gunicorn")
	if exec.Command("/usr/bin/python3", "-c", "import flask").Run() != nil {
		testenv.SkipOrFail(t, "python3-flask is not installed")
	}
	upstream := testenv.FreeAddr(t)
	cmd := exec.Command(gunicorn, "--workers=1", "--log-level=warning", "--bind="+upstream, "big:app")
	cmd.Dir, cmd.Stderr = gatewaytest.WriteTree(t, map[string]string{"big.py": bigResponseApp}), os.Stderr
	must(t, cmd.Start())
	defer cmd.Wait()
	defer cmd.Process.Signal(syscall.SIGINT)

	site, _ := newSite(t, loopbackConfig(), "route-run = proxy:"+upstream)
	_, addr := start(t, loopbackConfig(), site)
	for until := time.Now().Add(20 * time.Second); gatewaytest.Do(site, "GET", "/").Code != http.StatusOK; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(until) {
			t.Fatal("gunicorn did not start")
		}
	}

	big, err := http.Get("http://" + addr + "/big")
	must(t, err)
	defer big.Body.Close()
	home, err := (&http.Client{Timeout: 3 * time.Second}).Get("http://" + addr + "/")
	must(t, err)
	defer home.Body.Close()

	if got, err := io.ReadAll(home.Body); string(got) != "home\n" {
		t.Errorf("/ returned %q, %v", got, err)
	}
	if n, err := io.Copy(io.Discard, big.Body); n != 20<<20 || err != nil {
		t.Errorf("/big returned %d bytes, %v", n, err)
	}
}
