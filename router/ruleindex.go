package router

import (
	"iter"
	"slices"
)

// The checks compare each rule with others. The indexes in this file find those without a scan of the chain, which would take
// quadratic time.

// A prefixIndex finds rules by a literal prefix, such as that of the paths that they match. The zero value is empty.
type prefixIndex struct {
	exact map[string][]int
	below map[string][]int // has each rule under every prefix of its own
}

// add records the rule with the index i, which must exceed those of the rules that were added before.
func (x *prefixIndex) add(prefix string, i int) {
	if x.exact == nil {
		x.exact = map[string][]int{}
		x.below = map[string][]int{}
	}

	x.exact[prefix] = append(x.exact[prefix], i)
	for n := range len(prefix) + 1 {
		x.below[prefix[:n]] = append(x.below[prefix[:n]], i)
	}
}

// matching returns the rules with whose prefix text starts.
func (x *prefixIndex) matching(text string) (lists ruleLists) {
	for n := range len(text) + 1 {
		if list := x.exact[text[:n]]; list != nil {
			lists = append(lists, list)
		}
	}
	return lists
}

// overlapping returns the rules that may match a text that starts with prefix.
func (x *prefixIndex) overlapping(prefix string) ruleLists {
	return append(x.matching(prefix), x.below[prefix])
}

// ruleLists is a set of rules: the union of sorted lists of their indexes.
type ruleLists [][]int

// next returns the first rule of the set whose index is at least from.
func (l ruleLists) next(from int) (index int, ok bool) {
	for _, list := range l {
		at, _ := slices.BinarySearch(list, from)
		if at < len(list) && (!ok || list[at] < index) {
			index = list[at]
			ok = true
		}
	}
	return index, ok
}

// between iterates, in order, over the rules of the set from the index from up to, but excluding, the index to.
func (l ruleLists) between(from, to int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for i, ok := l.next(from); ok && i < to; i, ok = l.next(i + 1) {
			if !yield(i) {
				return
			}
		}
	}
}

// A coverIndex finds the rules that are known to match every request of another. The caller divides them into groups, for
// example by their action.
type coverIndex map[coverKey][]int

type coverKey struct {
	group         string
	kind          RuleKind
	subject, test string
}

// add is like [prefixIndex.add].
func (x coverIndex) add(group string, r *Rule, i int) {
	key := coverKey{group, r.Kind, r.Subject, r.Test}
	if r.matchesAll() {
		key = coverKey{group: group, kind: KindRun}
	}
	x[key] = append(x[key], i)
}

// covering returns the rules of a group for which [Rule.covers] holds with r as its argument.
func (x coverIndex) covering(group string, r *Rule) ruleLists {
	lists := ruleLists{x[coverKey{group: group, kind: KindRun}]}
	for n := range len(r.Test) + 1 {
		if r.isCoveredByTest(r.Test[:n]) {
			lists = append(lists, x[coverKey{group, r.Kind, r.Subject, r.Test[:n]}])
		}
	}
	return lists
}

// indexByAction returns an index of the access rules, grouped by their action.
func indexByAction(rules []ruleRole) coverIndex {
	x := coverIndex{}
	for i := range rules {
		if r := &rules[i]; r.guards {
			x.add(r.Action, &r.Rule, i)
		}
	}
	return x
}

// hasBetween reports whether the set has a rule from the index from up to, but excluding, the index to.
func (l ruleLists) hasBetween(from, to int) bool {
	i, ok := l.next(from)
	return ok && i < to
}
