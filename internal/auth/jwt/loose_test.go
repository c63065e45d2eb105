package jwt

import (
	"log/slog"
	"net/http/httptest"
	"path/filepath"
	"testing"

	"github.com/cohortd/cohort/router"
)

func TestLooseMatchVerifiesTokenAndSetsNoClaim(t *testing.T) {
	keys := writeKeys(t, filepath.Join(t.TempDir(), "keys"), oldKey.set())
	site, err := router.Compile([]router.Rule{
		{Chain: "route", Test: "^/api/", Action: "jwt:iss=i,aud=a,jwks=" + keys},
		{Chain: "route", Test: "/claim$", Action: "redirect:/${jwt[iss]}"},
		{Chain: "route", Kind: router.KindIf, Test: "equal:${jwt[iss]};i", Action: "return:204"},
	}, router.Builtins().With(newService().Registry()), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct {
		key      testKey
		path     string
		status   int
		location string
	}{
		{newKey, "/API/x", 401, ""},
		{oldKey, "/api/claim", 302, "/i"},
		{oldKey, "/API/claim", 302, "/"},
		{oldKey, "/api/x", 204, ""},
		{oldKey, "/API/x", 400, ""},
		{oldKey, "/other", 404, ""},
	} {
		req := httptest.NewRequest("GET", tt.path, nil)
		req.Header.Set("Authorization", tt.key.bearer(validClaims))
		w := httptest.NewRecorder()
		site.ServeHTTP(w, req)
		if location := w.Header().Get("Location"); w.Code != tt.status || location != tt.location {
			t.Errorf("%s with the %s key = %d %q, want %d %q", tt.path, tt.key, w.Code, location, tt.status, tt.location)
		}
	}
}
