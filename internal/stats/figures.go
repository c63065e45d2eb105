package stats

import (
	"regexp"
	"slices"
)

// figure is one of uWSGI's statistics, by its name there.
type figure struct {
	name   string
	value  int64
	grows  bool // it counts; else it is how things are now
	shared bool // the cluster has it
	told   bool // by this node
}

// figures are all of a node, but for those of single cores, of which there are many.
func (n Node) figures() (all []figure) {
	c := Config{NoCores: true}
	for _, m := range c.report(n).Metrics {
		all = append(all, figure{name: m.name, value: m.Value, grows: m.Type == counter || m.Type == absolute, told: true})
	}
	own := all[len(all)-len(n.Metrics):] // those of the rules come last
	for i, m := range n.Metrics {
		own[i].shared, own[i].told = m.Shared, m.Told
	}
	return all
}

// Numbers are uWSGI's statistics of a node by their names there, and the numbers of the rules.
func (n Node) Numbers() map[string]int64 {
	all := map[string]int64{}
	for _, one := range n.figures() {
		all[one.name] = one.value
	}
	return all
}

var manySockets = regexp.MustCompile(`^socket\.\d+\.listen_queue$`)

// IsNumber says whether every node has a number of this name, or one that has as many sockets.
func IsNumber(name string) bool {
	return manySockets.MatchString(name) || slices.ContainsFunc(Node{}.figures(), func(n figure) bool { return n.name == name })
}
