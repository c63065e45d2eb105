package stats

import (
	"regexp"
	"slices"
)

// metricSample is the current value of a metric, under its uWSGI name.
type figure struct {
	name   string
	value  int64
	grows  bool // a counter rather than a gauge
	shared bool // shared across the cluster
	told   bool // this node exports it
}

// samples returns the node's uWSGI metrics and custom metrics, except for the numerous per-core metrics.
func (n Node) figures() (all []figure) {
	c := Config{NoCores: true}
	for _, m := range c.report(n).Metrics {
		all = append(all, figure{name: m.name, value: m.Value, grows: m.Type == counter || m.Type == absolute, told: true})
	}
	own := all[len(all)-len(n.Metrics):] // custom metrics come last
	for i, m := range n.Metrics {
		own[i].shared, own[i].told = m.Shared, m.Told
	}
	return all
}

// MetricValues returns the uWSGI metrics and custom metrics by name.
func (n Node) Numbers() map[string]int64 {
	all := map[string]int64{}
	for _, one := range n.figures() {
		all[one.name] = one.value
	}
	return all
}

var manySockets = regexp.MustCompile(`^socket\.\d+\.listen_queue$`)

// IsBuiltinMetric reports whether name is a uWSGI metric that nodes provide. It accepts any socket index.
func IsNumber(name string) bool {
	return manySockets.MatchString(name) || slices.ContainsFunc(Node{}.figures(), func(n figure) bool { return n.name == name })
}
