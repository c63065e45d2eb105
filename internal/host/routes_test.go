package host

import "testing"

func TestDuplicateRoutePanics(t *testing.T) {
	for _, pattern := range []string{"GET /v1/a", "GET /v1/status"} {
		t.Run(pattern, func(t *testing.T) {
			h := New()
			h.AddRoutes([]Route{{Pattern: "GET /v1/a"}})
			defer func() {
				if recover() == nil {
					t.Error("AddRoutes accepted a duplicate")
				}
			}()
			h.AddRoutes([]Route{{Pattern: pattern}})
		})
	}
}
