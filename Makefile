# Every target can be run on a fresh clone. `make test` installs the Debian packages it needs when it may.

GO      ?= go
VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)
BUILD    = CGO_ENABLED=0 $(GO) build -trimpath -ldflags "-s -w -X main.version=$(VERSION)"
TOOL     = $(GO) tool -modfile=tools.mod
# Each suite has its time budget as -timeout, and says which ten tests took longest.
SLOWEST  = | $(GO) run ./e2e/slowest
SHELL    = bash
.SHELLFLAGS = -o pipefail -c

.PHONY: build run check lint test e2e compose-test mutants bench fuzz tools clean

build: ## the static binary
	$(BUILD) -o cohort ./cmd/cohort

run: ## three nodes on this machine, with commands to try
	$(GO) run ./cmd/cohort dev

lint:
	@bad=$$($(TOOL) gofumpt -l .) && test -z "$$bad" || { echo "$$bad"; echo "gofumpt -w the files above"; exit 1; }
	$(GO) vet ./...
	$(TOOL) staticcheck ./...

# Packages fall into three: those of virtual time, those of real processes against real deadlines, and the rest.
# Virtual time gets one processor: where two run timers of one bubble, the race detector of Go 1.26 crashes now and
# then, with a SIGSEGV or "ThreadSanitizer: CHECK failed" (golang/go#78156). Real time gets the machine for itself: beside
# compilers and simulations a program took longer to begin than a lease lasts.
VIRTUAL  = ./node $$(grep -rl testing/synctest --include=*_test.go . | xargs dirname | sort -u)
REALTIME = ./daemons ./cmd/cohort
OTHERS   = $$($(GO) list ./... | grep -vxF "$$($(GO) list $(VIRTUAL) $(REALTIME))")
# A random input that fails is a bug that was there before: it is for the long ones to find, not for somebody's commit.
RACE     = GORACE=atexit_sleep_ms=0 RAPID_SEED=1 $(GO) test -json -timeout 20m -race -shuffle=on

check: lint ## what to run before each commit
	$(RACE) -cpu 1 $(VIRTUAL) $(SLOWEST)
	$(RACE) $(OTHERS) $(SLOWEST)
	$(RACE) -p 1 $(REALTIME) $(SLOWEST)
	$(GO) test -count=1 -run 'Simulation|Steadiness|Takeover|AllocateNothing|Renamed' ./legion ./router ./internal/stats ./node # not for the race detector

tools: ## Debian packages the tests use, when this user may install them
	sh e2e/tools.sh

test: tools check ## all but the long ones
	RAPID_SEED=1 $(GO) test -count=1 -p 1 -json -timeout 20m -tags processes ./e2e/... ./internal/auth/... ./internal/webdav $(SLOWEST)

e2e: tools ## the long ones
	$(GO) test -count=1 -p 1 -json -timeout 60m -tags "processes long" ./e2e/... ./internal/actions/transform ./internal/auth/spnego $(SLOWEST)
	$(GO) test -count=1 -timeout 30m -run 'Simulation$$|Steadiness' ./legion -v -sim.seeds=20000 -sim.hours=6
	$(GO) test -count=1 -timeout 15m -run 'UnderRandomFaults|Quiet' ./node -v -seeds=50 -limit.seeds=50 -quiet=2h
	$(GO) test -count=1 -timeout 5m -run UnderFire ./cachefsm -v -fire.seeds=200
	RAPID_CHECKS=1000 $(GO) test -count=1 -timeout 15m $$(grep -rl pgregory.net/rapid --include=*_test.go . | xargs dirname | sort -u)

compose-test: tools ## the shipped docker-compose.yml, with its lord killed, cut off and restarted
	bash e2e/base-images.sh
	$(GO) test -count=1 -timeout 30m -tags compose -run Compose -v ./e2e/...

mutants: ## takes one rule away after the other: the tests named for it must fail
	RAPID_NOFAILFILE=true $(GO) run ./e2e/mutants

bench: tools ## ours against the named peer, in the same run, as ratios
	cd e2e/bench && $(GO) run . $(BENCH)

FUZZTIME ?= 10s
fuzz: ## each decoder of strangers' bytes for FUZZTIME
	sh e2e/fuzz.sh $(FUZZTIME)

clean:
	rm -rf cohort cohort-data
