package apiserver

import (
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWrongTokensAreLoggedAtBoundedRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		access := testAccess(t)
		access.Monitor = NewTokenMonitor(slog.New(slog.NewTextHandler(&log, nil)))
		h := NetworkHandler(new(fakeNode).routes(), access)
		for range 300 {
			sendAs(h, "guess", http.MethodGet, "/v1/status", "")
		}
		time.Sleep(wrongTokenWarnInterval)
		sendAs(h, "guess", http.MethodGet, "/v1/status", "")

		text := log.String()
		if strings.Count(text, "wrong token") != 2 || !strings.Contains(text, "caller=192.0.2.1:1234 total=301") || strings.Contains(text, "guess") {
			t.Errorf("log = %q, want two warnings with the caller and the total, and without the token", text)
		}
	})
}
