package config

import (
	"fmt"
	"slices"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/limiter"
	"github.com/cohortd/cohort/router"
)

// limitParser parses the option for rate limits.
type limitParser struct {
	*parserState
}

// options returns the option definitions for rate limits.
func (p *limitParser) options() []option {
	return []option{
		{name: "limit", help: "name=NAME,rate=N/PERIOD[,KEY=VALUE...]: define a cluster-wide rate limit for the limit: action. Further keys: concurrency, key, cost, refund-on, exempt, ipv6-prefix, max-keys, tz, unavailable, headers, mode and allowance (docs/rate-limiting.md)", group: groupRules, kind: kindList, set: p.setLimit},
		{name: "forward-auth-jwt", help: "jwks=FILE_OR_URL,iss=ISSUER,aud=AUDIENCE: require a valid bearer token in every forward-auth request, as the jwt: action does, so that limits can use ${jwt[CLAIM]}", group: groupRules, set: p.setForwardAuthJWT},
	}
}

func (p *limitParser) setForwardAuthJWT(e entry) error {
	p.config.ForwardAuthJWT = router.Rule{Chain: "route", Kind: router.KindRun, Action: "jwt:" + e.value, Where: e.position.String()}
	return nil
}

func (p *limitParser) setLimit(e entry) error {
	d, err := limiter.ParseDefinition(e.value)
	if err != nil {
		p.config.Limits = append(p.config.Limits, limiter.Placeholder(e.value))
		return err
	}
	if slices.ContainsFunc(p.config.Limits, func(other limiter.Definition) bool { return other.Name == d.Name }) {
		return fmt.Errorf("limit %q is already defined", d.Name)
	}
	for _, notice := range d.Notices() {
		p.notice(e.position, "limit: %s", notice)
	}
	d.Where = e.position.String()
	p.config.Limits = append(p.config.Limits, d)
	return nil
}

// limitSummary describes each limit and its worst case in a cluster of the expected size.
func (c *Config) limitSummary() (lines []string) {
	nodes := c.Cluster.Expect
	switch {
	case c.Cluster.Bind == "":
		nodes = 1
	case nodes == 1: // more nodes may join
		nodes = 0
	}
	for _, d := range c.Limits {
		lines = append(lines, d.Summary(nodes, cachefsm.VotersFor(nodes)))
		if line := d.AllowanceSummary(cachefsm.VotersFor(nodes)); line != "" {
			lines = append(lines, line)
		}
	}
	return lines
}
