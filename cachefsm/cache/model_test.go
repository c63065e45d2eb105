package cache

import (
	"maps"
	"math/big"
	"strconv"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// referenceModel is a simple implementation that StateMachine is compared with. It uses maps and scans every item on
// each op.
type referenceModel struct {
	at     time.Duration
	caches map[string]*modelCache
}

type modelCache struct {
	spec  Spec
	items map[string]modelItem
}

type modelItem struct {
	value  string
	num    int64
	isNum  bool
	expiry time.Duration // expiry time; 0 means never
}

// size returns the total bytes of all keys and values.
func (c *modelCache) size() (n int64) {
	for key, it := range c.items {
		n += int64(len(key) + len(it.value))
		if it.isNum {
			n += 8
		}
	}
	return n
}

func newModel() *referenceModel {
	m := &referenceModel{at: start, caches: map[string]*modelCache{}}
	m.caches["one"] = &modelCache{Spec{Name: "one", Items: 3, BlockSize: 8, KeySize: 4}, map[string]modelItem{}}
	m.caches["two"] = &modelCache{Spec{Name: "two", Items: 4, MaxBytes: 20, BlockSize: 8, KeySize: 4}, map[string]modelItem{}}
	return m
}

func roundUp(d, grain time.Duration) time.Duration {
	if rest := d % grain; rest > 0 {
		return d + grain - rest
	}
	return d
}

func (m *referenceModel) expiry(ttl time.Duration) time.Duration {
	switch {
	case ttl <= 0:
		return 0
	case roundUp(ttl, time.Millisecond) >= time.Minute:
		return roundUp(m.at+roundUp(ttl, time.Millisecond), time.Second)
	}
	return roundUp(m.at+roundUp(ttl, time.Millisecond), 100*time.Millisecond)
}

func (m *referenceModel) apply(at time.Duration, o []byte) op.Result {
	m.at = at
	for _, c := range m.caches {
		maps.DeleteFunc(c.items, func(_ string, it modelItem) bool { return it.expiry != 0 && it.expiry <= at })
	}
	r := op.NewReader(o)
	kind := r.Byte()

	if kind == kindDefine {
		s := readSpec(&r)
		m.caches[s.Name].spec = s
		return op.Result{}
	}

	if kind >= kindGet {
		return op.Result{Code: op.Invalid}
	}
	c := m.caches[string(r.Bytes())]

	if kind == kindClear {
		if c == nil {
			return op.Result{Code: op.NoCache}
		}
		n := len(c.items)
		clear(c.items)
		return op.Result{Num: int64(n)}
	}

	key := string(r.Bytes())
	if kind == kindDel {
		if c == nil {
			return op.Result{Code: op.NoCache}
		}
		if _, ok := c.items[key]; !ok {
			return op.Result{Code: op.NotFound}
		}
		delete(c.items, key)
		return op.Result{}
	}

	ttl := readTTL(&r)
	arith := MathOp(0)
	if kind == kindMath {
		if arith = MathOp(r.Byte()); arith > Div {
			return op.Result{Code: op.Invalid}
		}
	}

	if c == nil {
		return op.Result{Code: op.NoCache}
	}
	if key == "" || len(key) > c.spec.KeySize {
		return op.Result{Code: op.TooLong}
	}

	old, exists := c.items[key]
	if kind == kindSet || kind == kindUpdate {
		value := string(r.Bytes())
		if value == "" || len(value) > c.spec.BlockSize {
			return op.Result{Code: op.TooBig}
		}
		if exists && kind == kindSet {
			return op.Result{Code: op.Exists}
		}
		return c.put(key, modelItem{value: value, expiry: m.expiry(ttl)})
	}

	n := r.Varint()
	if kind == kindMath {
		if exists && !old.isNum {
			return op.Result{Code: op.NotNumber}
		}
		n = bigMath(arith, old.num, n)
		if exists {
			old.num = n
			return c.put(key, old)
		}
	}
	return c.put(key, modelItem{num: n, isNum: true, expiry: m.expiry(ttl)})
}

func (c *modelCache) put(key string, it modelItem) op.Result {
	alone := modelCache{items: map[string]modelItem{key: it}}
	after := modelCache{items: maps.Clone(c.items)}
	after.items[key] = it

	_, exists := c.items[key]
	switch {
	case after.size() <= c.size():
	case alone.size() > c.spec.ByteLimit():
		return op.Result{Code: op.TooBig}
	case after.size() > c.spec.ByteLimit(), !exists && len(c.items) >= c.spec.Items:
		return op.Result{Code: op.Full}
	}

	c.items[key] = it
	return op.Result{IsNum: it.isNum, Num: it.num}
}

// bigMath computes with arbitrary precision and then wraps to 64 bits.
func bigMath(kind MathOp, a, b int64) int64 {
	x, y, z := big.NewInt(a), big.NewInt(b), new(big.Int)
	switch kind {
	case Inc:
		z.Add(x, y)
	case Dec:
		z.Sub(x, y)
	case Mul:
		z.Mul(x, y)
	case Div:
		if b != 0 {
			z.Quo(x, y)
		}
	}

	z.And(z, new(big.Int).SetUint64(1<<64-1))
	return int64(z.Uint64())
}

func (m *referenceModel) observableState() (seen []op.Result) {
	for _, name := range []string{"one", "two", "none"} {
		for _, key := range []string{"a", "b", "c", "d", "e", ""} {
			get := op.Result{Code: op.NoCache}
			if c := m.caches[name]; c != nil {
				get = op.Result{Code: op.NotFound}
				if it, ok := c.items[key]; ok {
					get = it.get(m.at)
				}
			}
			seen = append(seen, get)
		}
	}
	return seen
}

func (i modelItem) get(at time.Duration) op.Result {
	r := op.Result{Bytes: []byte(i.value)}
	if i.isNum {
		r = op.Result{IsNum: true, Num: i.num, Bytes: []byte(strconv.FormatInt(i.num, 10))}
	}
	if i.expiry != 0 {
		r.TTL = i.expiry - at
	}
	return r
}
