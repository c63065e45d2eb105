package stats

import (
	"context"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
)

func TestServersRejectInvalidHost(t *testing.T) {
	for name, run := range map[string]func(context.Context, net.Listener) error{
		"stats": func(ctx context.Context, l net.Listener) error {
			return Config{HTTP: true}.Serve(ctx, l, testLimits(), fullSnapshot)
		},
		"metrics": func(ctx context.Context, l net.Listener) error {
			return ServeMonitoring(ctx, l, testLimits(), MonitoringHandler(fullSnapshot, nil), slog.New(slog.DiscardHandler))
		},
	} {
		addr := serve(t, run)
		for header, want := range map[string]string{"": "200", "Host:\r\n": "200", "Host: a_b.:1\r\n": "200", "Host: a:1:2\r\n": "400"} {
			conn := dial(t, addr)
			io.WriteString(conn, "GET /livez HTTP/1.0\r\n"+header+"\r\n")
			if got, err := io.ReadAll(conn); !strings.HasPrefix(string(got), "HTTP/1.0 "+want) {
				t.Errorf("%s, %q: got %.12q, %v; want %s", name, header, got, err, want)
			}
		}
	}
}

func TestMonitoringRejectsUncleanPath(t *testing.T) {
	conn := dial(t, serve(t, func(ctx context.Context, l net.Listener) error {
		return ServeMonitoring(ctx, l, testLimits(), MonitoringHandler(fullSnapshot, nil), slog.New(slog.DiscardHandler))
	}))

	io.WriteString(conn, "GET //livez HTTP/1.0\r\n\r\n")
	if got, err := io.ReadAll(conn); !strings.HasPrefix(string(got), "HTTP/1.0 400") {
		t.Errorf("got %.12q, %v; want 400", got, err)
	}
}
