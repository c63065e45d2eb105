package config

import (
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/health/configdiff"
)

var (
	// notCompared lists the options that identify a node, and the secrets that have a health problem of their own.
	notCompared = strings.Fields(`node data cluster cluster-advertise cluster-join cluster-role legion-node legion-scroll carbon-id
		pidfile pidfile2 logto logto2 master-fifo cluster-secret cluster-secret-file cluster-old-secret cluster-old-secret-file legion-old-secret`)
	// listeners lists the options that contain a local address. Only the number of their values is compared.
	listeners = strings.Fields(`api app-socket memcached-socket legion-forward http-socket http socket fastrouter scgi-socket
		fastcgi-socket shared-socket https https2 http-to-https http-subscription-server stats http-metrics`)
)

// Compared returns the part of c that is expected to be the same on all nodes. It contains secrets.
func (c *Config) Compared() configdiff.Config {
	legions := map[string][]string{}
	options := map[string][]string{}
	for _, s := range c.Options {
		switch value := s.value; {
		case slices.Contains(notCompared, s.Name):
		case slices.Contains(listeners, s.Name):
			options[s.Name] = append(options[s.Name], "")
		case s.Name == "legion", s.Name == "legion-mcast": // without the address, valor and secret
			value, _ = cutWord(value)
			fallthrough
		default:
			options[s.Name] = append(options[s.Name], value)
		}
	}

	for _, l := range c.Legions {
		if l.Valor > 0 {
			legions[l.Name] = nil
		}
	}

	add := func(legion, item string) {
		if items, candidate := legions[legion]; candidate {
			legions[legion] = append(items, item)
		}
	}

	for _, d := range c.Daemons {
		add(d.Legion, "daemon "+d.Name)
	}

	for _, j := range c.Crons {
		add(j.Legion, "cron job "+j.Name)
	}

	for _, v := range c.VIPs {
		add(v.Legion, "address "+v.Address.Prefix.String())
	}
	return configdiff.Config{Legions: legions, Options: options}
}
