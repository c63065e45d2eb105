package procsetup

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/sys/safepath"
)

// RefusedUpstreamNotices returns a notice for each upstream that the node would now refuse because of a symbolic link. file
// is the name of the configuration. Call it after Chdir and CheckAsOwner.
func RefusedUpstreamNotices(cfg *config.Config, file string, upstreams []string) (notices []string) {
	safepath.Protect(cfg.PrivatePaths()...)

	uid := uint32(os.Geteuid())
	var data unix.Stat_t
	if unix.Stat(cfg.Data, &data) == nil { // the node's user need not be the caller
		uid = data.Uid
	}

	for _, addr := range upstreams {
		path, ok := proxy.SocketPath(addr)
		if !ok {
			continue
		}
		if err := safepath.CheckSocket(path, uid); errors.Is(err, safepath.ErrUntrustedLink) {
			notices = append(notices, fmt.Sprintf("%s: the node refuses to connect to the upstream %s: %v", file, path, err))
		}
	}
	return notices
}
