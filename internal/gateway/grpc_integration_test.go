//go:build integration

package gateway

import (
	"context"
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
