package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/cohortd/cohort/internal/cluster"
)

const defaultDataParent = "cohort-data"

// defaultDataDir returns the data directory to use if the data option is not set: ./cohort-data/NODE if it exists,
// otherwise $COHORT_DATA if set, otherwise ./cohort-data/NODE.
func (ld *loader) defaultDataDir() string {
	dir := "." + string(filepath.Separator) + filepath.Join(defaultDataParent, ld.config.Node)
	envDir, given := ld.env("COHORT_DATA")
	if _, err := os.Stat(dir); given && envDir != "" && err != nil {
		return envDir
	}
	return dir
}

// formerDataDirs returns the absolute paths of the default data directories that the node would have had under another host name.
// There are none unless the node's name contains the host name, as "HOST" and "HOST-gateway" do.
func formerDataDirs(node, host string) (dirs []string) {
	before, after, found := strings.Cut("-"+node+"-", "-"+host+"-")
	if !found {
		return nil
	}

	entries, _ := os.ReadDir(defaultDataParent) // it need not exist
	for _, e := range entries {
		name := "-" + e.Name() + "-"
		if e.Name() != node && strings.HasPrefix(name, before+"-") && strings.HasSuffix(name, "-"+after) {
			dir, _ := filepath.Abs(filepath.Join(defaultDataParent, e.Name())) // the working directory has just been read
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// CheckFirstStart returns an error if a node without data would start beside the data of its host's former name. The node does
// not adopt that directory, because it may belong to another node that is only stopped.
func (c *Config) CheckFirstStart() error {
	for _, dir := range c.formerData {
		if _, err := os.Stat(filepath.Join(dir, "identity")); err == nil && cluster.CheckNotInUse(dir) == nil {
			return fmt.Errorf("node %s has no data, but %s has the data of a stopped node: if this host was renamed, "+
				"set data = %[2]s; to start a new node, set data = %s", c.Node, dir, c.Data)
		}
	}
	return nil
}
