// Command names records what etcd and Go make of URLs, and which proxies they choose. The unit tests of
// src/core/src/membership/{urls,resolved}.rs and src/server/net/proxy.rs check that Kontiki does the same.
// From tests/go:
//
//	go run ./names ../..
//
// Use the Go release that etcd is built with.
package main

import (
	"bytes"
	"encoding/json"
	"log"
	"os"
	"path/filepath"
)

func main() {
	switch {
	case len(os.Args) != 2:
		log.Fatal("usage: names REPOSITORY")
	case os.Args[1] == chooseArgument:
		printProxies()
	default:
		write("src/core/tests/fixtures/urls.jsonl", parsedURLs())
		write("src/core/tests/fixtures/equal.jsonl", equalURLs())
		write("tests/fixtures/names/proxies.jsonl", chosenProxies())
	}
}

func write(name string, cases []any) {
	var lines bytes.Buffer
	encoder := json.NewEncoder(&lines)
	encoder.SetEscapeHTML(false)
	for _, one := range cases {
		check(encoder.Encode(one))
	}
	check(os.WriteFile(filepath.Join(os.Args[1], name), lines.Bytes(), 0o644))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
