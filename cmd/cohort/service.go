package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

const (
	serviceDataDir = "/var/lib/cohort"
	gatewayDataDir = "/var/lib/cohort-gateway"
)

// service describes how a systemd unit of the package runs its node.
type service struct {
	configFile string
	extraArgs  []string // the arguments of "cohort run" between the file and --data
	dataDir    string
}

var (
	// voterService is packaging/cohort.service.
	voterService = service{configFile: serviceConfigDir + "/" + initConfigFile, dataDir: serviceDataDir}

	// gatewayService is packaging/cohort-gateway.service.
	gatewayService = service{
		configFile: serviceConfigDir + "/" + initGatewayFile,
		extraArgs:  []string{"/usr/lib/cohort/gateway-defaults.ini", "--cluster-role", "client"},
		dataDir:    gatewayDataDir,
	}
)

// defaultService returns the service that a command uses if it is not given a node. That is the gateway only if it has a
// configuration and the machine has no voter. Whether a node is running makes no difference: a command such as
// "cohort leave" must not act on the gateway because the voter is down.
func defaultService(voter, gateway service) service {
	// The identity reveals a voter whose unit was changed to run another file.
	hasVoter := mayExist(voter.configFile) || mayExist(filepath.Join(voter.dataDir, "identity"))
	if !hasVoter && mayExist(gateway.configFile) {
		return gateway
	}
	return voter
}

// mayExist reports whether path exists, or is in a directory that the caller cannot search.
func mayExist(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// runArgs returns the arguments that the unit passes to "cohort run", with dataDir as the data directory.
func (s service) runArgs(dataDir string) []string {
	return slices.Concat([]string{s.configFile}, s.extraArgs, []string{"--data", dataDir})
}
