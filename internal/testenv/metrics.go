package testenv

import (
	"strings"
	"testing"
)

// Metrics implements host.Metrics. A key is the name of a metric and its label names and values, separated by spaces.
type Metrics map[string]float64

// Gauge records a value.
func (m Metrics) Gauge(name, _ string, value float64, labels ...string) {
	m[strings.Join(append([]string{name}, labels...), " ")] = value
}

// Counter records a value.
func (m Metrics) Counter(name, help string, value uint64, labels ...string) {
	m.Gauge(name, help, float64(value), labels...)
}

// PersistentCounter records a value.
func (m Metrics) PersistentCounter(name, help string, value uint64, labels ...string) {
	m.Counter(name, help, value, labels...)
}

// Expect checks that m contains want.
func (m Metrics) Expect(t testing.TB, want Metrics) {
	t.Helper()
	for key, value := range want {
		if got, ok := m[key]; !ok || got != value {
			t.Errorf("%s = %v (reported: %v), want %v", key, got, ok, value)
		}
	}
}
