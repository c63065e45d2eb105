package backup

import (
	"io"
	"net/http"
	"strconv"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// Register adds the endpoint that streams a backup of src to h.
func (src Source) Register(h *host.Host) {
	h.AddRoutes([]host.Route{{Pattern: "GET /v1/backup", Scope: host.ScopeAdmin, Timeout: api.BackupTimeout, Handle: src.handleBackup}})
}

func (src Source) handleBackup(r *host.Request) (any, error) {
	stale, err := r.Flag("stale")
	if err != nil {
		return nil, err
	}
	size, archive, err := Create(r.Context(), src, stale)
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		defer archive.Close()
		w.Header().Set("Content-Type", "application/x-tar")
		w.Header().Set("Content-Length", strconv.FormatInt(size, 10))
		_, _ = io.Copy(w, archive) // an error cannot be reported, but Content-Length lets the client detect truncation
	}), err
}
