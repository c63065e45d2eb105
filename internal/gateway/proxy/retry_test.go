package proxy

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// Expired entries in a full table of failed upstreams do not prevent new failures from being recorded.
func TestMarkDownEvictsExpiredEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := New(Config{}, nil, nil)
		for i := range 2000 {
			p.markDown(fmt.Sprint("10.0.0.1:", i))
		}
		time.Sleep(downDuration + time.Second)
		if p.markDown("10.0.0.2:80"); !p.isDown("10.0.0.2:80") {
			t.Error("a new failure was not recorded")
		}
	})
}
