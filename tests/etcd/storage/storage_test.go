// Runs the storage tests that Kubernetes exports, through its etcd3 store, each on a new node.
//
//	cd tests/etcd/storage && go mod tidy && DENGINE=/path/to/dengine go test -v
package storage

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.uber.org/zap"
	"k8s.io/apimachinery/pkg/api/apitesting"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"
	"k8s.io/apiserver/pkg/util/feature"
	gates "k8s.io/component-base/featuregate/testing"
	"k8s.io/utils/clock"
)

const config = `cluster = { node_id = 1, db_root_dir = "db", initial_cluster = [{ id = 1, address = "127.0.0.1:%d" }] }
http = { port = %d, health_port = %d }
etcd = { port = %d }
`

var ctx = context.Background()

func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

// startNode returns a client of a new single-node store.
func startNode(t *testing.T) *kubernetes.Client {
	var ports []any
	var listeners []net.Listener
	for range 4 {
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		listeners = append(listeners, listener)
		ports = append(ports, listener.Addr().(*net.TCPAddr).Port)
	}
	for _, listener := range listeners {
		listener.Close()
	}
	node := exec.Command(os.Getenv("DENGINE"), "serve", "--config-path", "node.toml", "--log-level", "warning")
	node.Dir, node.Stderr = t.TempDir(), os.Stderr
	must(0, os.WriteFile(filepath.Join(node.Dir, "node.toml"), fmt.Appendf(nil, config, ports...), 0o600))
	must(0, node.Start())
	t.Cleanup(func() { node.Process.Kill(); node.Wait() })
	client := must(kubernetes.New(clientv3.Config{
		Endpoints: []string{fmt.Sprintf("127.0.0.1:%d", ports[3])}, Logger: zap.NewNop()}))
	t.Cleanup(func() { client.Close() })
	started, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	must(client.KV.Get(started, "ready"))
	client.Kubernetes = suite.NewKubernetesRecorder(client.Kubernetes)
	return client
}

// fixture is a store with the hooks that the tests need. It is also the store's transformer.
type fixture struct {
	storage.Interface
	client  *kubernetes.Client
	codec   runtime.Codec
	prefix  *suite.PrefixTransformer
	current atomic.Pointer[value.Transformer]
}

func newFixture(t *testing.T) *fixture {
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	must(0, errors.Join(example.AddToScheme(scheme), examplev1.AddToScheme(scheme)))
	f := &fixture{
		client: startNode(t),
		codec:  apitesting.TestCodec(serializer.NewCodecFactory(scheme), examplev1.SchemeGroupVersion),
		prefix: suite.NewPrefixTransformer([]byte("test!"), false),
	}
	f.use(f.prefix)
	compactor := etcd3.NewCompactor(f.client.Client, 0, clock.RealClock{}, nil)
	t.Cleanup(compactor.Stop)
	leases := etcd3.NewDefaultLeaseManagerConfig()
	leases.ReuseDurationSeconds = 1
	versioner := storage.APIObjectVersioner{}
	store := etcd3.New(f.client, compactor, f.codec,
		func() runtime.Object { return &example.Pod{} }, func() runtime.Object { return &example.PodList{} },
		"", "/pods", schema.GroupResource{Resource: "pods"}, f, leases,
		etcd3.NewDefaultDecoder(f.codec, versioner), versioner)
	t.Cleanup(store.Close)
	f.Interface = store
	return f
}

func (f *fixture) use(transformer value.Transformer) (undo func()) {
	before := f.current.Swap(&transformer)
	return func() { f.current.Store(before) }
}

func (f *fixture) TransformFromStorage(ctx context.Context, data []byte, c value.Context) ([]byte, bool, error) {
	return (*f.current.Load()).TransformFromStorage(ctx, data, c)
}

func (f *fixture) TransformToStorage(ctx context.Context, data []byte, c value.Context) ([]byte, error) {
	return (*f.current.Load()).TransformToStorage(ctx, data, c)
}

func (f *fixture) UpdatePrefixTransformer(change suite.PrefixTransformerModifier) func() {
	copied := *f.prefix
	return f.use(change(&copied))
}

type corrupted struct{ value.Transformer }

func (corrupted) TransformFromStorage(context.Context, []byte, value.Context) ([]byte, bool, error) {
	return nil, true, errors.New("bits flipped")
}

func (f *fixture) CorruptTransformer() func() {
	return f.use(etcd3.WithCorruptObjErrorHandlingTransformer(corrupted{f.prefix}))
}

func (f *fixture) exists(ctx context.Context, t *testing.T, key string) {
	if must(f.client.KV.Get(ctx, key)).Count != 1 {
		t.Fatalf("%s is not stored", key)
	}
}

func (f *fixture) bump(ctx context.Context, t *testing.T) {
	must(f.client.KV.Put(ctx, "increaseRV", "ok"))
}

func (f *fixture) compact(ctx context.Context, t *testing.T, version string) {
	revision, count := must(strconv.ParseInt(version, 10, 64)), int64(0)
	for deadline := time.Now().Add(time.Minute); f.CompactRevision() != revision; {
		if time.Now().After(deadline) {
			t.Fatalf("the store did not see the compaction at %d", revision)
		}
		var at int64
		count, _, at, _ = etcd3.Compact(ctx, f.client.Client, count, revision)
		for at == revision && f.CompactRevision() != revision && time.Now().Before(deadline) {
			time.Sleep(50 * time.Millisecond)
		}
	}
}

func TestStorage(t *testing.T) {
	type test = func(*testing.T, *fixture)
	plain := func(run func(context.Context, *testing.T, storage.Interface)) test {
		return func(t *testing.T, f *fixture) { run(ctx, t, f) }
	}
	transforming := func(run func(context.Context, *testing.T, suite.InterfaceWithPrefixTransformer)) test {
		return func(t *testing.T, f *fixture) { run(ctx, t, f) }
	}
	paging := func(run func(context.Context, *testing.T, storage.Interface, suite.CallsValidation)) test {
		return func(t *testing.T, f *fixture) { run(ctx, t, f, nil) }
	}
	for name, run := range map[string]test{
		"SendInitialEventsBackwardCompatibility":     plain(suite.RunSendInitialEventsBackwardCompatibility),
		"ClusterScopedWatch":                         plain(suite.RunTestClusterScopedWatch),
		"ConditionalDelete":                          plain(suite.RunTestConditionalDelete),
		"CreateWithKeyExist":                         plain(suite.RunTestCreateWithKeyExist),
		"CreateWithTTL":                              plain(suite.RunTestCreateWithTTL),
		"DelayedWatchDelivery":                       plain(suite.RunTestDelayedWatchDelivery),
		"DeleteTriggerWatch":                         plain(suite.RunTestDeleteTriggerWatch),
		"DeleteWithConflict":                         plain(suite.RunTestDeleteWithConflict),
		"DeleteWithSuggestion":                       plain(suite.RunTestDeleteWithSuggestion),
		"DeleteWithSuggestionAndConflict":            plain(suite.RunTestDeleteWithSuggestionAndConflict),
		"DeleteWithSuggestionOfDeletedObject":        plain(suite.RunTestDeleteWithSuggestionOfDeletedObject),
		"Get":                                        plain(suite.RunTestGet),
		"GetListRecursivePrefix":                     plain(suite.RunTestGetListRecursivePrefix),
		"GuaranteedUpdateWithConflict":               plain(suite.RunTestGuaranteedUpdateWithConflict),
		"GuaranteedUpdateWithSuggestionAndConflict":  plain(suite.RunTestGuaranteedUpdateWithSuggestionAndConflict),
		"GuaranteedUpdateWithTTL":                    plain(suite.RunTestGuaranteedUpdateWithTTL),
		"ListPaging":                                 plain(suite.RunTestListPaging),
		"NamespaceScopedList":                        plain(suite.RunTestNamespaceScopedList),
		"NamespaceScopedWatch":                       plain(suite.RunTestNamespaceScopedWatch),
		"PreconditionalDeleteWithOnlySuggestionPass": plain(suite.RunTestPreconditionalDeleteWithOnlySuggestionPass),
		"PreconditionalDeleteWithSuggestion":         plain(suite.RunTestPreconditionalDeleteWithSuggestion),
		"UnconditionalDelete":                        plain(suite.RunTestUnconditionalDelete),
		"ValidateDeletionWithOnlySuggestionValid":    plain(suite.RunTestValidateDeletionWithOnlySuggestionValid),
		"ValidateDeletionWithSuggestion":             plain(suite.RunTestValidateDeletionWithSuggestion),
		"Watch":                                      plain(suite.RunTestWatch),
		"WatchContextCancel":                         plain(suite.RunTestWatchContextCancel),
		"WatchDeleteEventObjectHaveLatestRV":         plain(suite.RunTestWatchDeleteEventObjectHaveLatestRV),
		"WatchFromNonZero":                           plain(suite.RunTestWatchFromNonZero),
		"WatchInitializationSignal":                  plain(suite.RunTestWatchInitializationSignal),
		"WatcherTimeout":                             plain(suite.RunTestWatcherTimeout),
		"WatchListMatchSingle":                       plain(suite.RunWatchListMatchSingle),
		"WatchSemanticInitialEventsExtended":         plain(suite.RunWatchSemanticInitialEventsExtended),
		"WatchSemantics":                             plain(suite.RunWatchSemantics),

		"GuaranteedUpdateChecksStoredData":  transforming(suite.RunTestGuaranteedUpdateChecksStoredData),
		"ListResourceVersionMatch":          transforming(suite.RunTestListResourceVersionMatch),
		"TransformationFailure":             transforming(suite.RunTestTransformationFailure),
		"WatchError":                        transforming(suite.RunTestWatchError),
		"WatchErrorIsBlockingFurtherEvents": transforming(suite.RunWatchErrorIsBlockingFurtherEvents),

		"ListContinuation":           paging(suite.RunTestListContinuation),
		"ListContinuationWithFilter": paging(suite.RunTestListContinuationWithFilter),
		"ListPaginationRareObject":   paging(suite.RunTestListPaginationRareObject),

		"Create":           func(t *testing.T, f *fixture) { suite.RunTestCreate(ctx, t, f, f.exists) },
		"GuaranteedUpdate": func(t *testing.T, f *fixture) { suite.RunTestGuaranteedUpdate(ctx, t, f, f.exists) },
		"List": func(t *testing.T, f *fixture) {
			suite.RunTestList(ctx, t, f, f.compact, false, f.client.Kubernetes.(*suite.KubernetesRecorder))
		},
		"ConsistentList":      func(t *testing.T, f *fixture) { suite.RunTestConsistentList(ctx, t, f, f.bump, false, true, false) },
		"GetListNonRecursive": func(t *testing.T, f *fixture) { suite.RunTestGetListNonRecursive(ctx, t, f.bump, f) },
		"ListInconsistentContinuation": func(t *testing.T, f *fixture) {
			suite.RunTestListInconsistentContinuation(ctx, t, f, f.compact)
		},
		"Stats":           func(t *testing.T, f *fixture) { suite.RunTestStats(ctx, t, f, f.codec, f, false) },
		"CompactRevision": func(t *testing.T, f *fixture) { suite.RunTestCompactRevision(ctx, t, f, f.bump, f.compact) },
		"WatchFromZero":   func(t *testing.T, f *fixture) { suite.RunTestWatchFromZero(ctx, t, f, f.compact) },
		"ProgressNotify":  func(t *testing.T, f *fixture) { suite.RunOptionalTestProgressNotify(ctx, t, f, f.bump) },
		"WatchWithUnsafeDelete": func(t *testing.T, f *fixture) {
			gates.SetFeatureGateDuringTest(t, feature.DefaultFeatureGate, features.AllowUnsafeMalformedObjectDeletion, true)
			suite.RunTestWatchWithUnsafeDelete(ctx, t, f)
		},
		"WatchDispatchBookmarkEvents": func(t *testing.T, f *fixture) {
			suite.RunTestWatchDispatchBookmarkEvents(ctx, t, f, false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			gates.SetFeatureGateDuringTest(t, feature.DefaultFeatureGate, features.SizeBasedListCostEstimate, false)
			run(t, newFixture(t))
		})
	}
}
