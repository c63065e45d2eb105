package config

import (
	"maps"
	"slices"

	"github.com/cohortd/cohort/daemons"
)

// RestartedByTouch returns the names of the daemons that touch-reload restarts. As in uWSGI, these are all daemons except
// the smart ones that belong to no legion.
func (c *Config) RestartedByTouch() (names []string) {
	for _, d := range c.Daemons {
		if d.Legion != "" || (d.Pidfile == "" && !daemons.WritesOwnPidfile(d)) {
			names = append(names, d.Name)
		}
	}
	return names
}

// RestartedByHangup returns the names of the daemons that SIGHUP restarts: the servers of Python, Perl and Ruby applications.
func (c *Config) RestartedByHangup() (names []string) {
	for _, app := range c.Apps {
		if app.Server != nil {
			names = append(names, slices.Sorted(maps.Keys(app.Sockets))...)
		}
	}
	return names
}
