//go:build long && !race

package transform

const giant = 1 << 30
