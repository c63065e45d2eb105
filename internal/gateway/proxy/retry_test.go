package proxy

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// Servers that were down once, and are not asked any more, do not keep others from being remembered.
func TestManyWereDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := New(Config{}, nil, nil)
		for i := range 2000 {
			p.failed(fmt.Sprint("10.0.0.1:", i))
		}
		time.Sleep(downFor + time.Second)
		if p.failed("10.0.0.2:80"); !p.isDown("10.0.0.2:80") {
			t.Error("a server that has just failed is not remembered")
		}
	})
}
