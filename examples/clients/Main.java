// Pages, a transaction and fenced writes, with a client generated from /openapi.json.
// README.md in this directory has the commands to build and run it.
import java.math.BigDecimal;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.DefaultApi;
import org.openapitools.client.model.*;

public class Main {
    public static void main(String[] args) throws ApiException {
        var client = new ApiClient();
        client.updateBaseUri(args[0]);
        var db = new DefaultApi(client);
        pages(db);
        transaction(db);
        lock(db);
    }

    static void pages(DefaultApi db) throws ApiException {
        for (var name : new String[] {"ada", "bob", "eve"}) {
            db.postKey(new Post().key("user/" + name).value(name), null);
        }
        String start = null;
        do {
            var page = db.getRange(
                "user/", start, null, 2L, null, null, null, null, null, "linearizable");
            var values = page.getItems().stream().map(Item::getValue).toList();
            System.out.println("page: " + String.join(" ", values));
            start = page.getNext(); // with binary keys, also check getNextBase64
        } while (start != null);
    }

    static void transaction(DefaultApi db) throws ApiException {
        var transaction = new Transaction()
            .addCompareItem(new Comparison().prefix("user/").count(new NumberCondition(3L)))
            .addThenItem(new Operation().add(new AddOperation().key("runs").n(5L)))
            .addThenItem(new Operation().deleteRange(new DeleteRangeOperation().prefix("user/")))
            .addThenItem(new Operation().get(new KeyOperation().key("user/ada")));
        var results = db.transact(transaction, null, null).getResults();
        if (results != null) { // null if the proxy had to retry
            System.out.println("sum: " + results.get(0).getValue().getActualInstance());
            System.out.println("deleted: " + results.get(1).getDeleted().getActualInstance());
            System.out.println("ada: " + (results.get(2) == null ? "missing" : "found"));
        }
    }

    static void lock(DefaultApi db) throws ApiException {
        var name = "daily report";
        long lease = db.grantLease(new GrantLeaseRequest().ttl(new BigDecimal(60)), null).getId();
        long token = db.acquireLock(name, new AcquireLockRequest().lease(lease)).getToken();
        db.putKey("report", "done", null, null, null, name, token);
        db.revokeLease(lease, null); // releases the lock
        try {
            db.putKey("report", "late", null, null, null, name, token);
        } catch (ApiException error) {
            System.out.println("late put: " + error.getCode());
        }
        System.out.println("report: " + db.getItem("report", "linearizable").getValue());
    }
}
