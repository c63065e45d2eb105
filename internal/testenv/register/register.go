// Package register is the sequential model against which tests check that histories of cache operations are linearizable
// (Herlihy and Wing, 1990). Each key is one register, which holds a number or is absent.
package register

import (
	"maps"
	"slices"

	"github.com/anishathalye/porcupine"
)

// Input is the input of one operation in a history.
type Input struct {
	Key  string
	Kind string // add, get, put, del or cas
	Arg  int64
	Old  int64 // the value that cas expects
}

// Output is the result of one operation.
type Output struct {
	Value   int64
	Missing bool
	Swapped bool // cas has stored its value
	Unknown bool // no reply: the op may take effect at any later time, or never
}

type state struct {
	value   int64
	present bool
}

// Model accepts a history of Inputs and Outputs if some sequential order explains all outputs.
var Model = porcupine.Model{
	Partition: partition,
	Init:      func() any { return state{} },
	Step:      func(s, in, out any) (bool, any) { return step(s.(state), in.(Input), out.(Output)) },
}

func partition(history []porcupine.Operation) [][]porcupine.Operation {
	keys := map[string][]porcupine.Operation{}
	for _, o := range history {
		key := o.Input.(Input).Key
		keys[key] = append(keys[key], o)
	}
	return slices.Collect(maps.Values(keys))
}

func step(now state, in Input, out Output) (possible bool, next state) {
	switch in.Kind {
	case "get":
		return out.Missing == !now.present && out.Value == now.value, now
	case "put":
		return true, state{in.Arg, true}
	case "del":
		return out.Unknown || out.Missing == !now.present, state{}
	case "cas":
		if now != (state{in.Old, true}) {
			return !out.Swapped, now
		}
		return out.Unknown || out.Swapped, state{in.Arg, true}
	}

	next = state{now.value + in.Arg, true}
	return out.Unknown || out.Value == next.value, next
}
