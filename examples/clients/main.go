// Binary values, pages and a fenced transaction, with a client generated from /openapi.json.
// README.md in this directory has the commands to build and run it.
package main

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"log"
	"net/http"
	"os"
	"strings"
)

const octets = "application/octet-stream"

var ctx = context.Background()

func main() {
	db := must(NewClientWithResponses(os.Args[1]))
	values(db)
	pages(db)
	lock(db)
}

func values(db *ClientWithResponses) {
	value := []byte{0x00, 0xff, 0x80}
	ok(db.PutKeyWithBodyWithResponse(ctx, "blob/a", nil, octets, bytes.NewReader(value)))
	latest := &GetKeyParams{Consistency: new(GetKeyParamsConsistencyLinearizable)}
	raw := func(_ context.Context, request *http.Request) error {
		request.Header.Set("Accept", octets)
		return nil
	}
	fmt.Printf("raw value: %x\n", ok(db.GetKeyWithResponse(ctx, "blob/a", latest, raw)).Body)

	encoded := base64.StdEncoding.EncodeToString(value)
	for _, key := range []string{"blob/b", "blob/c", "blob/d", "blob/e"} {
		ok(db.PostKeyWithResponse(ctx, nil, Post{Key: &key, ValueBase64: &encoded}))
	}
	// A value that is valid UTF-8 would arrive in Value instead.
	found := ok(db.GetKeyWithResponse(ctx, "blob/b", latest)).JSON200
	fmt.Printf("JSON value: %x\n", must(base64.StdEncoding.DecodeString(*found.ValueBase64)))
}

func pages(db *ClientWithResponses) {
	query := &GetRangeParams{
		Prefix:      new("blob/"),
		Limit:       new(int64(2)),
		Consistency: new(GetRangeParamsConsistencyLinearizable),
	}
	for {
		page := ok(db.GetRangeWithResponse(ctx, query)).JSON200
		var keys []string
		for _, item := range *page.Items {
			keys = append(keys, *item.Key)
		}
		fmt.Println("page:", strings.Join(keys, " "))
		if page.Next == nil { // with binary keys, also check NextBase64
			return
		}
		query.Start = page.Next
	}
}

func lock(db *ClientWithResponses) {
	lease := ok(db.GrantLeaseWithResponse(ctx, nil, GrantLeaseJSONRequestBody{Ttl: 60})).JSON200.Id
	request := AcquireLockJSONRequestBody{Lease: lease, Holder: new("Go example")}
	token := ok(db.AcquireLockWithResponse(ctx, "reports", request)).JSON200.Token
	fmt.Println("lease", lease, "has token", token)
	report(db, token, "done")

	ok(db.RevokeLeaseWithResponse(ctx, lease, nil)) // releases the lock
	report(db, token, "late")
	fence := &PutKeyParams{Lock: new("reports"), Token: &token}
	late := must(db.PutKeyWithBodyWithResponse(ctx, "report", fence, octets, strings.NewReader("late")))
	fmt.Println("put:", late.ApplicationproblemJSON409.Code)
}

// report writes the text and counts the run, if the token still holds the lock.
func report(db *ClientWithResponses, token int64, text string) {
	var oldest NumberCondition
	if err := oldest.FromNumberCondition0(token); err != nil {
		log.Fatal(err)
	}
	outcome := ok(db.TransactWithResponse(ctx, nil, Transaction{
		Compare: &[]Comparison{{Prefix: new("reports/lock@"), Oldest: &oldest}},
		Then: &[]Operation{
			{Put: &PutOperation{Key: new("report"), Value: &text}},
			{Add: &AddOperation{Key: new("runs")}},
		},
	})).JSON200
	if !outcome.Succeeded {
		fmt.Println("transaction: refused")
		return
	}
	run := outcome.Number // all that is left of the results if the proxy had to retry
	if outcome.Results != nil {
		run = must((*outcome.Results)[1].Value.AsResultValue1())
	}
	fmt.Println("transaction: run", run, "at revision", outcome.Revision)
}

func ok[T interface{ StatusCode() int }](response T, err error) T {
	if status := must(response, err).StatusCode(); status != http.StatusOK {
		log.Fatalf("%T has status %d", response, status)
	}
	return response
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
