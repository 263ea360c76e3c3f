// Prints what Go's net/http makes of each pair of arguments, one line for each.
package main

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
)

func get(address string) string {
	response, err := http.Get(address)
	if err != nil {
		return "error"
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return "error"
	}
	return fmt.Sprintf("%d [%s] %s", response.StatusCode, strings.TrimSpace(response.Header.Get("X")), body)
}

// The request target of a probe. Its path is in hexadecimal, since it may have control characters.
func target(encoded string) string {
	path, _ := hex.DecodeString(encoded)
	address, err := url.Parse(string(path))
	if err != nil {
		address = &url.URL{Path: string(path)}
	}
	address.Scheme, address.Host = "http", "pod"
	request, err := http.NewRequest("GET", address.String(), nil)
	if err != nil {
		return "error"
	}
	return request.URL.RequestURI()
}

// Whether a request without a body has a Content-Length.
func length(method string) string {
	request, _ := http.NewRequest(method, "http://pod", nil)
	var written bytes.Buffer
	request.Write(&written)
	return fmt.Sprint(strings.Contains(written.String(), "Content-Length: 0"))
}

func proxy(address string) string {
	request, _ := http.NewRequest("GET", address, nil)
	chosen, _ := http.ProxyFromEnvironment(request)
	if chosen == nil {
		return "direct"
	}
	return chosen.Host
}

func main() {
	commands := map[string]func(string) string{"get": get, "target": target, "length": length, "proxy": proxy}
	for rest := os.Args[1:]; len(rest) >= 2; rest = rest[2:] {
		fmt.Println(commands[rest[0]](rest[1]))
	}
}
