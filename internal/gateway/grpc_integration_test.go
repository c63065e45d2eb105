//go:build integration

package gateway

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestGRPCPassesThrough(t *testing.T) {
	const python, script = "/usr/bin/python3", "testdata/grpc_echo.py"
	if exec.Command(python, "-c", "import grpc").Run() != nil {
		testenv.SkipOrFail(t, "python3-grpcio is not installed")
	}
	_, files := trustedCert(t)

	for _, scheme := range []string{"h2c", "https"} {
		t.Run(scheme, func(t *testing.T) {
			upstream := testenv.FreeAddr(t)
			runServer(t, upstream, python, script, scheme, upstream, files.Cert, files.Key)
			_, urls := startBoth(t, Config{}, "route = ^/demo.Echo/ proxy:"+scheme+"://"+upstream, "route-run = proxy:"+scheme+"://127.0.0.1:1")
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			if out, err := exec.CommandContext(ctx, python, script, "client", strings.TrimPrefix(urls[1], "https://"), files.Cert, files.Key).CombinedOutput(); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}

func TestGRPCStreamSurvivesCallsThatReachTheirDeadline(t *testing.T) {
	const python, script = "/usr/bin/python3", "testdata/grpc_echo.py"
	if exec.Command(python, "-c", "import grpc").Run() != nil {
		testenv.SkipOrFail(t, "python3-grpcio is not installed")
	}
	_, files := trustedCert(t)

	slow := httptest.NewUnstartedServer(http.HandlerFunc(awaitCancel))
	slow.Config.Protocols = new(http.Protocols)
	slow.Config.Protocols.SetUnencryptedHTTP2(true)
	slow.Start()
	t.Cleanup(slow.Close)

	echo := testenv.FreeAddr(t)
	runServer(t, echo, python, script, "h2c", echo, files.Cert, files.Key)
	_, urls := startBoth(t, Config{}, "route = ^/demo.Echo/ proxy:h2c://"+echo, "route-run = proxy:h2c://"+slow.Listener.Addr().String())

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	client := exec.CommandContext(ctx, python, script, "deadlines", strings.TrimPrefix(urls[1], "https://"), files.Cert, files.Key)
	if out, err := client.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
