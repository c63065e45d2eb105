package httpcheck

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// Load sends requests in a loop and counts the responses. Any result other than status 200 is a failure.
type Load struct {
	Succeeded    atomic.Int64
	Failed       atomic.Int64
	Longest      atomic.Int64
	FirstFailure atomic.Pointer[string] // describes the first failure
	Stop         func()
}

// StartLoad starts clients that request path from addr until Load.Stop is called.
func StartLoad(addr, path string, clients int, keepAlive bool) *Load {
	f := &Load{}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	f.Stop = func() { cancel(); wg.Wait() }

	for range clients {
		wg.Go(func() {
			client := http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{DisableKeepAlives: !keepAlive}}
			for ctx.Err() == nil {
				start := time.Now()
				status, err := 0, error(nil)
				resp, err := client.Get("http://" + addr + path)
				if err == nil {
					_, err = io.Copy(io.Discard, resp.Body)
					resp.Body.Close()
					status = resp.StatusCode
				}

				if took := int64(time.Since(start)); took > f.Longest.Load() {
					f.Longest.Store(took)
				}
				if err == nil && status == http.StatusOK {
					f.Succeeded.Add(1)
				} else {
					text := fmt.Sprintf("%d, %v", status, err)
					f.FirstFailure.CompareAndSwap(nil, &text)
					f.Failed.Add(1)
				}
				time.Sleep(5 * time.Millisecond)
			}
		})
	}
	return f
}
