package stats

import "regexp"

// MetricValues returns the uWSGI metrics and custom metrics by name, except for the numerous per-core metrics.
func (s Snapshot) MetricValues() map[string]int64 {
	c := Config{NoCores: true}
	all := map[string]int64{}
	for _, m := range c.toUWSGI(s).Metrics {
		all[m.name] = m.Value
	}
	return all
}

var socketQueueMetric = regexp.MustCompile(`^socket\.\d+\.listen_queue$`)

// IsBuiltinMetric reports whether name is a uWSGI metric that nodes provide. It accepts any socket index.
func IsBuiltinMetric(name string) bool {
	_, found := Snapshot{}.MetricValues()[name]
	return found || socketQueueMetric.MatchString(name)
}
