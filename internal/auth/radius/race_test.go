//go:build integration && race

package radius

const raceEnabled = true
