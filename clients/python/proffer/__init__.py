"""Calls a Proffer cluster. What is sent and what comes back is described in `proffer.types`."""

from __future__ import annotations

import json
import random
import re
import time
import warnings
from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from datetime import date
from threading import Lock
from typing import Any, Literal, NamedTuple
from urllib.parse import quote, urlencode

import urllib3

from proffer import types
from proffer._models import Trained
from proffer._resources import Accepted, DecisionLog, Profiles, Redemptions, Refused, Verdict, keyed
from proffer._values import parameter, plain

__all__ = ["Accepted", "Client", "DecisionLog", "ModelUpload", "Problem", "Refused", "Verdict", "types"]

RETRY_AFTER = 0.2
"""Seconds to the next try where the node does not say how long to wait."""
AVOID_FOR = 5.0
"""Seconds for which a node that failed is asked only if all have failed."""
TRY_FOR = 3.0
"""Seconds for a try, at most, if another node could take the call. A node that works gives up after two, and says so."""
LONG = re.compile(
    "/api/v1/(attributes|batch-decisions|change-sets|decision-log|import|model-files|replay|what-if|[^/]+/[^/]+/(rows|score))|/cluster/(backup|doctor|erasures)"
)
"""Paths for which a node takes more time than that."""
LEADERS_MAX = 100_000
"""Customers whose leader a client remembers."""
KEY_IN_BODY = ("/api/v1/respond", "/api/v1/events")
"""Paths that take `idempotencyKey` in the body."""
REPEATABLE = re.compile("/api/v1/(redemptions/|profiles/[^/]+/merge$)")
"""Paths of writes that are safe to repeat without a key."""
NOT_JSON = ("/api/v1/docs", "/cluster/backup", "/metrics")
"""Paths that a node answers with something else."""


class Problem(Exception):
    """Why a call was not answered as asked (RFC 9457)."""

    def __init__(self, document: types.Problem, retry_after: float = RETRY_AFTER, url: str = "") -> None:
        super().__init__(f"{document['status']} {document['title']}: {document['detail']} ({url})")
        self.url = url
        """Which of the client's URLs was asked."""
        self.document = document
        """The full problem document. Its `errors` lists the invalid fields."""
        self.status: int = document["status"]
        """The HTTP status; 0: there was no answer."""
        self.retryable: bool = document["retryable"]
        """Whether the same call may succeed later."""
        self.outcome: Literal["applied", "notApplied", "unknown"] = document["outcome"]
        """Whether the call took effect."""
        self.retry_after = retry_after
        """Seconds after which it is worth another try."""


class ModelUpload(NamedTuple):
    """The result of `Client.upload_model`."""

    file: types.UploadedModelFile
    """What the node found in the file, and the result of the check."""
    key: str | None
    """The key by which flows refer to the model; None if the model is in a change set."""
    change_set_id: str | None
    """The change set that must be published before the model is in use, if the key may not write the model directly."""


class _Nodes:
    """The URLs that a client was given, and the leaders that their answers have named. No other URL is ever chosen."""

    def __init__(self, urls: Sequence[str]) -> None:
        if not urls:
            raise ValueError("the list of URLs is empty; pass the URL of at least one node")
        for url in urls:
            if not _is_http(url):
                raise ValueError(f"{url!r} is not a valid node URL; it must start with http:// or https://")
        self._urls = [url.rstrip("/") for url in urls]
        self._names: dict[str, str] = {}
        """The node that last answered at each URL."""
        self._leaders: OrderedDict[str, str] = OrderedDict()
        """The leader of each customer, the most recent last."""
        self._avoided_until = dict.fromkeys(self._urls, 0.0)
        self._turn = random.randrange(len(urls))
        self._lock = Lock()

    def choose(self, customer: str | None) -> str:
        """Returns the URL of the customer's leader, or else the next in turn. Calls about no customer stay with the first node that works."""
        with self._lock:
            now = time.monotonic()
            urls = [url for url in self._urls if self._avoided_until[url] <= now]
            if not urls:
                return min(self._urls, key=self._avoided_until.__getitem__)
            if customer is None:
                return urls[0]
            leader = self._leaders.get(customer)
            for url in urls:
                if leader is not None and self._names.get(url) == leader:
                    return url
            self._turn += 1
            return urls[self._turn % len(urls)]

    def learn(self, url: str, customer: str | None, headers: Mapping[str, str]) -> None:
        node, leader = headers.get("Proffer-Node"), headers.get("Proffer-Leader")
        if len(self._urls) == 1 or customer is None or node is None or leader is None:
            return
        with self._lock:
            self._names[url] = node
            self._leaders[customer] = leader
            self._leaders.move_to_end(customer)
            if len(self._leaders) > LEADERS_MAX:
                self._leaders.popitem(last=False)

    def has_other(self, url: str) -> bool:
        """Returns whether there is another URL that is not avoided."""
        with self._lock:
            now = time.monotonic()
            return any(other != url and until <= now for other, until in self._avoided_until.items())

    def avoid(self, url: str) -> None:
        with self._lock:
            self._avoided_until[url] = time.monotonic() + AVOID_FOR


class Client:
    """Threads may share it: connections are kept and used again."""

    def __init__(self, url: str | Sequence[str], key: str, *, timeout: float = 10.0, ca_file: str | None = None) -> None:
        """`url`: one node, or several of one cluster. A call about a recent customer then goes to that customer's leader.

        `timeout`: seconds for a call with all its tries. `ca_file`: who signed the nodes' certificates, if that is you.
        """
        urls = [url] if isinstance(url, str) else url
        self._nodes = _Nodes(urls)
        self._headers = {"X-API-Key": key, "Content-Type": "application/json"}
        self._timeout = timeout
        self._pool = urllib3.PoolManager(num_pools=len(urls), maxsize=32, ca_certs=ca_file)
        self.profiles = Profiles(self)
        """Reads, writes, merges and erases customer profiles."""
        self.redemptions = Redemptions(self)
        """The calls of a checkout with a promotion code."""

    def recommend(self, request: types.Recommend, *, idempotency_key: str | None = None) -> types.RecommendAnswer:
        """Returns the offers for a customer (`POST /api/v1/recommend`). With a key, a retry gets the first answer. Raises `Problem`."""
        answer: types.RecommendAnswer = self.call("POST", "/api/v1/recommend", request, headers=keyed(idempotency_key))
        return answer

    def respond(self, outcome: types.Respond, *, idempotency_key: str | None = None) -> types.RespondAnswer:
        """Reports an outcome (`POST /api/v1/respond`). It needs a key, here or as `idempotencyKey` in the body. Raises `Problem`."""
        answer: types.RespondAnswer = self.call("POST", "/api/v1/respond", outcome, headers=keyed(idempotency_key))
        return answer

    def decision_log(
        self,
        *,
        cursor: str | None = None,
        since: date | str | None = None,
        customer_id: str | None = None,
        page_size: int | None = None,
        follow: bool = False,
    ) -> DecisionLog:
        """Returns the decision log as an iterable (`GET /api/v1/decision-log`). It ends when it is up to date, unless `follow` is true.

        `cursor`: continues an earlier read with the same `customer_id`. Without it, the log starts at `since`, or at its oldest record.
        `since`: a date or time. Without a time zone it means the tenant's.
        `customer_id`: reads only this customer's records.
        `page_size`: the maximum number of records in a page, up to 10,000. The default is 1,000.
        """
        return DecisionLog(self, cursor, {"from": since, "customerId": customer_id, "limit": page_size}, follow)

    def upload_model(
        self,
        model: object,
        name: str,
        check: object,
        *,
        features: Mapping[str, str] | Sequence[str] | None = None,
        replace: bool = False,
        calibrate: bool | None = None,
        positive: object = 1,
        missing: float | None = None,
    ) -> ModelUpload:
        """Uploads a fitted LightGBM or XGBoost model, and creates the model `name`. Where changes need approval, drafts a change set.

        `check`: rows like those of the training, as a DataFrame or an array. The node refuses the model unless its scores equal the library's.
        `features`: the expressions of features whose name is not their expression, by name, or all of them in the order of the columns.
        `replace`: gives the existing model `name` this file. It keeps its expressions and `calibrate`, unless they are given.
        `positive`: the label whose probability a classifier is to give.
        `missing`: XGBoost only, the number that stood for a missing value in training. An estimator knows it, and a `Booster` does not.

        Raises `Problem`, or `ValueError` or `TypeError` before anything is stored. The node's warnings become Python warnings.
        """
        trained = Trained(model, check, positive, missing)
        try:
            existing = self.call("GET", "/api/v1/algorithm-models/{id}", params={"id": name})
        except Problem as problem:
            if problem.status != 404:
                raise
            existing = None
        if existing and not replace:
            raise ValueError(f"a model is already named {name!r}; choose another name, or pass replace=True")
        if replace and not existing:
            raise ValueError(f"no model is named {name!r}; omit replace=True to create it")
        old = existing["config"] if existing and existing["modelType"] == "boosted_trees" else {}
        kept = {feature: expression for feature, expression in old.get("features", {}).items() if feature in trained.names}
        options = {**trained.options, "features": kept | trained.expressions({} if features is None else features)}
        form, content_type = urllib3.encode_multipart_formdata({"file": trained.file, "check": trained.check, "options": json.dumps(plain(options))})
        # The next calls may go to another node, which must have the file by then.
        file = self.call("POST", "/api/v1/model-files", form, params={"wait": "all"}, headers={"Content-Type": content_type})
        for warning in file["warnings"]:
            warnings.warn(warning, stacklevel=2)
        calibrate = old.get("calibrate", False) if calibrate is None else calibrate
        config = {"file": file["file"], "features": file["features"], "calibrate": calibrate}
        body = {"modelType": "boosted_trees", "config": config, **({} if existing else {"name": name})}
        try:
            if existing:
                written = self.call("PUT", "/api/v1/algorithm-models/{id}", body, params={"id": existing["id"]})
            else:
                written = self.call("POST", "/api/v1/algorithm-models", body)
        except Problem as problem:
            if problem.status != 403:
                raise
            change = {"kind": "algorithm-models", "id": existing and existing["id"], "set": body}
            return ModelUpload(file, None, self.call("POST", "/api/v1/change-sets", {"name": f"Import {name}", "changes": [change]})["id"])
        return ModelUpload(file, written["key"], None)

    def call(
        self,
        method: Literal["GET", "POST", "PUT", "PATCH", "DELETE"],
        path: str,
        body: object = None,
        *,
        params: Mapping[str, object] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Any:
        """What is answered, read from JSON; where that comes in lines, an iterator of them; bytes for the paths in `NOT_JSON`.

        `params` fill the path's `{names}`; the others go into the query. A call is made again while the node says that this may help and nothing
        was done. If it may have been done, only where twice is as good as once: for reads, redemptions and merges, and with an idempotency key
        in the `headers` or the `body`.

        `body` and `params` may hold dates, and values of numpy and pandas. NaN is sent as null.
        A `body` of bytes is sent as it is, if `headers` has its `Content-Type`.

        Raises `Problem`.
        """
        body = body if isinstance(body, bytes) and "Content-Type" in (headers or {}) else plain(body)
        params = {name: parameter(name, value) for name, value in (params or {}).items()}
        path, headers = _filled(path, params), {**self._headers, **(headers or {})}
        customer = _member(params, "customerId") or _member(body, "customerId")
        has_key_in_body = path.startswith(KEY_IN_BODY) and _member(body, "idempotencyKey") is not None
        may_repeat = method == "GET" or bool(REPEATABLE.match(path)) or has_key_in_body or "idempotency-key" in map(str.lower, headers)
        deadline = time.monotonic() + self._timeout
        may_cut = may_repeat and not LONG.match(path)
        earlier: Problem | None = None
        while True:
            url = self._nodes.choose(customer)
            left = max(deadline - time.monotonic(), 0.001)
            timeout = min(left / 2, TRY_FOR) if may_cut and self._nodes.has_other(url) else left
            try:
                answer, named = self._try(method, url, path, body, headers, urllib3.Timeout(total=timeout))
                self._nodes.learn(url, customer, named)
                return answer
            except Problem as problem:
                # A refusal does not undo what an earlier try may have done.
                if earlier and earlier.outcome != "notApplied" and problem.outcome != "applied":
                    problem.outcome = problem.document["outcome"] = earlier.outcome
                earlier = problem
                is_of_node = problem.document.get("type") != "about:blank"
                if not is_of_node or problem.status >= 500:
                    self._nodes.avoid(url)
                moves_on = not is_of_node and self._nodes.has_other(url)
                pause = 0 if moves_on else problem.retry_after * random.uniform(1.0, 1.5)
                is_harmless = may_repeat or problem.outcome == "notApplied"
                if not (problem.retryable or moves_on) or not is_harmless or time.monotonic() + pause >= deadline:
                    raise
            time.sleep(pause)

    def _try(
        self, method: str, url: str, path: str, body: object, headers: Mapping[str, str], timeout: urllib3.Timeout
    ) -> tuple[Any, Mapping[str, str]]:
        """Returns the body and the headers of a successful answer."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        try:
            answer = self._pool.request(
                method, url + path, body=data, headers=headers, timeout=timeout, retries=False, redirect=False, preload_content=False
            )
            if answer.status < 300 and answer.headers.get("Content-Type") == "application/x-ndjson":
                return _lines(answer), answer.headers
            text = answer.data
        except urllib3.exceptions.NewConnectionError as error:
            raise Problem({**_unexplained(0, str(error)), "outcome": "notApplied"}, url=url) from error
        except urllib3.exceptions.HTTPError as error:
            raise Problem(_unexplained(0, str(error)), url=url) from error
        if answer.status == 204:
            return None, answer.headers
        if answer.status < 300 and path.startswith(NOT_JSON):
            return text, answer.headers
        try:
            document = json.loads(text)
        except ValueError:
            document = None
        if answer.status < 300 and document is not None:
            return document, answer.headers
        if not _is_problem(document):
            document = _unexplained(answer.status, answer.reason or "")
        seconds = answer.headers.get("Retry-After", "")
        raise Problem(document, float(seconds) if seconds.isdecimal() else RETRY_AFTER, url)


def _is_http(url: str) -> bool:
    try:
        parts = urllib3.util.parse_url(url)
    except ValueError:
        return False
    return parts.scheme in ("http", "https") and bool(parts.host)


def _is_problem(document: object) -> bool:
    """Other servers send problem documents too, but not with all of these fields."""
    return isinstance(document, dict) and document.keys() >= {"title", "detail", "status", "retryable", "outcome"}


def _member(members: object, name: str) -> str | None:
    value = members.get(name) if isinstance(members, Mapping) else None
    return value if isinstance(value, str) else None


def _filled(path: str, params: Mapping[str, str]) -> str:
    query = {}
    for name, text in params.items():
        if f"{{{name}}}" in path:
            # urllib3 would resolve the ids "." and ".." as in a file path, and so call another route.
            path = path.replace(f"{{{name}}}", quote(text, safe="") if text.strip(".") else "%2E" * len(text))
        else:
            query[name] = text
    return f"{path}?{urlencode(query)}" if query else path


def _lines(answer: urllib3.BaseHTTPResponse) -> Iterator[Any]:
    rest = b""
    for piece in answer.stream():
        *lines, rest = (rest + piece).split(b"\n")
        yield from map(json.loads, lines)


def _unexplained(status: int, detail: str) -> types.Problem:
    """What is known when no node has answered, or something else has. What redirects or refuses a call has not passed it on."""
    return {
        "type": "about:blank",
        "title": "Unexpected non-Proffer response" if status else "No response from the node",
        "status": status,
        "detail": detail,
        "retryable": status in (0, 502, 503, 504),
        "outcome": "notApplied" if 300 <= status < 500 else "unknown",
    }
