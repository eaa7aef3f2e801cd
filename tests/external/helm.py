"""Checks the chart against a real API server, and runs its pods as real processes: `ops/test-long helm`.

    helm.py BINARY

Helm installs the chart, and Kubernetes' own controllers create the pods. This script stands in for the scheduler, the kubelet and DNS.
It starts each container with the arguments and the environment of its pod. Only these differ: volumes are directories, and
0.0.0.0 becomes the pod's own loopback address. It needs its own network and mount namespaces, and root's rights in them.
"""

import base64
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

BINARY = os.path.realpath(sys.argv[1])
ROOT = Path(__file__).resolve().parents[2]
CHART = str(ROOT / "ops/helm/proffer")
PAGE = ROOT / "docs/operations/kubernetes.md"
ADMIN_URL = "https://offers-admin.shop.svc:7071"
NAMES = "offers.shop.svc,offers-admin.shop.svc,*.offers-nodes.shop.svc"
PATIENCE_SECONDS = 180

servers = []
# The process of each running node, by the ordinal of its pod.
nodes = {}


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def refused(words, *command):
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode != 0 and words in done.stderr, f"{command}: {done.stderr}"


def until(what, condition):
    """Returns the first true result of `condition`."""
    deadline, last = time.monotonic() + PATIENCE_SECONDS, None
    while time.monotonic() < deadline:
        assert all(server.poll() is None for server in servers), f"a server has ended: {servers}"
        try:
            if last := condition():
                return last
        except (AssertionError, OSError) as error:
            last = error
        time.sleep(0.3)
    raise AssertionError(f"timed out waiting for {what}: {last}")


def step(title):
    print(f"== {title}", flush=True)


def get(kind, name):
    return json.loads(run("kubectl", "get", kind, name, "--output=json"))


def create(manifest, *options):
    run("kubectl", "create", "--filename=-", *options, input=json.dumps(manifest))


def upgrade(*settings):
    return ["helm", "upgrade", "--install", "offers", CHART, "--reset-then-reuse-values", *(f"--set={each}" for each in settings)]


def start_kubernetes():
    def serve(*command):
        servers.append(subprocess.Popen(command, stdout=open(f"{command[0]}.log", "w"), stderr=subprocess.STDOUT))

    run(BINARY, "certs", "init", "--out", "kubernetes", "api")
    Path("tokens.csv").write_text("token,admin,admin,system:masters\n")
    run("openssl", "genrsa", "-out", "accounts.pem", "2048")
    serve("etcd", "--data-dir=etcd")
    serve(
        "kube-apiserver",
        *["--etcd-servers=http://127.0.0.1:2379", "--advertise-address=192.0.2.1", "--endpoint-reconciler-type=none"],
        *["--tls-cert-file=kubernetes/api.pem", "--tls-private-key-file=kubernetes/api-key.pem", "--token-auth-file=tokens.csv"],
        *["--service-account-issuer=test", "--service-account-key-file=accounts.pem", "--service-account-signing-key-file=accounts.pem"],
        *["--service-cluster-ip-range=10.0.0.0/24", "--feature-gates=PodTopologyLabelsAdmission=true"],
    )
    os.environ["KUBECONFIG"] = os.path.abspath("kubeconfig")
    run("kubectl", "config", "set-cluster", "test", "--server=https://127.0.0.1:6443", "--certificate-authority=kubernetes/ca.pem")
    run("kubectl", "config", "set-credentials", "admin", "--token=token")
    run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=admin", "--namespace=shop")
    run("kubectl", "config", "use-context", "test")
    until("the API server", lambda: run("kubectl", "get", "--raw=/readyz"))
    controllers = "statefulset,serviceaccount,deployment,replicaset,job,garbagecollector,pvc-protection"
    serve("kube-controller-manager", "--kubeconfig=kubeconfig", f"--controllers={controllers}", "--leader-elect=false", "--secure-port=0")
    run("kubectl", "create", "namespace", "shop")
    run("kubectl", "label", "namespace", "shop", "pod-security.kubernetes.io/enforce=restricted")
    for zone in "abc":
        create({"apiVersion": "v1", "kind": "Node", "metadata": {"name": zone, "labels": {"topology.kubernetes.io/zone": f"zone-{zone}"}}})


def address(ordinal):
    return f"127.0.1.{ordinal + 1}"


def set_up_names():
    pods = "".join(f"{address(ordinal)} offers-{ordinal}.offers-nodes.shop.svc\n" for ordinal in range(6))
    Path("hosts").write_text(f"127.0.0.1 localhost\n{address(0)} offers-admin.shop.svc\n{pods}")
    run("mount", "--bind", "hosts", "/etc/hosts")
    run("ip", "link", "set", "lo", "up")


def secret(name):
    return {key: base64.b64decode(value).decode() for key, value in get("secret", name)["data"].items()}


def directory_of(volume, pod):
    if claim := volume.get("persistentVolumeClaim"):
        # A claim that was deleted and created again has another uid, and so is empty.
        directory = Path("volumes", get("pvc", claim["claimName"])["metadata"]["uid"])
        (directory / "lost+found").mkdir(parents=True, exist_ok=True)
        return directory.resolve()
    directory = Path(tempfile.mkdtemp(prefix=pod["metadata"]["name"], dir="."))
    if "emptyDir" in volume:
        return directory.resolve()
    files = secret(volume["secret"]["secretName"])
    for item in volume["secret"].get("items", [{"key": key, "path": key} for key in files]):
        (directory / item["path"]).write_text(files[item["key"]])
    return directory.resolve()


def command_of(pod, container, host="127.0.0.1"):
    """Returns the command line and the environment of a container."""
    fields = {"metadata.name": pod["metadata"]["name"]}
    fields |= {f"metadata.labels['{name}']": value for name, value in pod["metadata"]["labels"].items()}
    env = {}
    for source in container.get("envFrom", []):
        env |= get("configmap", source["configMapRef"]["name"])["data"]
    for variable in container.get("env", []):
        match variable.get("valueFrom"):
            case {"fieldRef": field}:
                env[variable["name"]] = fields.get(field["fieldPath"], "")
            case {"secretKeyRef": entry}:
                env[variable["name"]] = secret(entry["name"])[entry["key"]]
            case None:
                env[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], variable["value"])
    volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
    mounts = {mount["mountPath"]: directory_of(volumes[mount["name"]], pod) for mount in container["volumeMounts"]}

    def local(text):
        return re.sub(r"(^|=)(/\w+)", lambda path: f"{path[1]}{mounts[path[2]]}", text).replace("0.0.0.0", host)

    return [BINARY, *map(local, container["args"])], {name: local(value) for name, value in env.items()}


def start(*ordinals):
    for ordinal in ordinals:
        name = f"offers-{ordinal}"
        if not until(f"the pod {name}", lambda: get("pod", name))["spec"].get("nodeName"):
            binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name}, "target": {"kind": "Node", "name": "abc"[ordinal % 3]}}
            create(binding, f"--raw=/api/v1/namespaces/shop/pods/{name}/binding")
        pod = get("pod", name)
        command, env = command_of(pod, pod["spec"]["containers"][0], address(ordinal))
        nodes[ordinal] = subprocess.Popen(command, env=env, stdout=open(f"{name}.log", "w"), stderr=subprocess.STDOUT)


def kill(*ordinals):
    for ordinal in ordinals:
        nodes[ordinal].kill()
    for ordinal in ordinals:
        nodes.pop(ordinal).wait()


def delete(*ordinals):
    """Deletes pods together with their claims."""
    kill(*(ordinal for ordinal in ordinals if ordinal in nodes))
    claims = {f"data-offers-{ordinal}": get("pvc", f"data-offers-{ordinal}")["metadata"]["uid"] for ordinal in ordinals}
    run("kubectl", "delete", "pvc", *claims, "--wait=false")
    run("kubectl", "delete", "pod", *(f"offers-{ordinal}" for ordinal in ordinals), "--force", "--ignore-not-found")
    until("the claims to go", lambda: not set(claims.values()) & set(run("kubectl", "get", "pvc", "--output=jsonpath={..uid}").split()))


def lose_volumes(*ordinals):
    delete(*ordinals)
    for ordinal in ordinals:
        until("a new claim", lambda: get("pvc", f"data-offers-{ordinal}"))
    start(*ordinals)


def probe(ordinal, kind):
    container = get("pod", f"offers-{ordinal}")["spec"]["containers"][0]
    request = container[kind]["httpGet"]
    port = next(port["containerPort"] for port in container["ports"] if port["name"] == request["port"])
    try:
        return bool(call(f"{request['scheme'].lower()}://offers-{ordinal}.offers-nodes.shop.svc:{port}{request['path']}"))
    except urllib.error.HTTPError:
        return False


def call(url, body=None, method=None):
    headers = {"X-API-Key": Path("admin.key").read_text().strip(), "Content-Type": "application/json"}
    request = urllib.request.Request(url, body and json.dumps(body).encode(), headers, method=method)
    return urllib.request.urlopen(request, context=ssl.create_default_context(cafile="certs/ca.pem"), timeout=10).read().decode()


def proffer(*arguments):
    return run(BINARY, *arguments, "--url", ADMIN_URL, "--ca", "certs/ca.pem", "--key-file", "admin.key")


def members():
    return json.loads(proffer("cluster", "status", "--output", "json"))["nodes"]


def expect_one_cluster():
    """Waits until the running nodes, and no others, form one cluster, and each of them has the data."""
    for ordinal in nodes:
        until(f"offers-{ordinal} to be ready", lambda: probe(ordinal, "readinessProbe"))
    proffer("cluster", "wait", "--nodes", str(len(nodes)), "--timeout", str(PATIENCE_SECONDS))
    until("the lost nodes to be removed", lambda: len(members()) == len(nodes))
    for ordinal in nodes:
        until("the data", lambda: "First install" in call(f"https://offers-{ordinal}.offers-nodes.shop.svc:7070/api/v1/categories"))


def expect_waiting(*ordinals):
    for ordinal in ordinals:
        until(f"offers-{ordinal} to wait", lambda: "waits for nodes that may have data" in Path(f"offers-{ordinal}.log").read_text())
    time.sleep(5)
    for ordinal in ordinals:
        assert probe(ordinal, "livenessProbe") and not probe(ordinal, "readinessProbe"), f"offers-{ordinal} has founded a cluster"


def pod_of(selector):
    return until(f"a pod with {selector}", lambda: json.loads(run("kubectl", "get", "pods", "--selector", selector, "--output=json"))["items"])[0]


def run_job(name, cron_job=None):
    """Runs a job's containers in order, and returns their output."""
    if cron_job:
        run("kubectl", "create", "job", name, f"--from=cronjob/{cron_job}")
    pod = pod_of(f"job-name={name}")
    # The pods that mount the backup volume select each other, and themselves: otherwise the first one could not be scheduled.
    peers = pod["spec"]["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"][0]["labelSelector"]
    labels = pod["metadata"]["labels"]
    assert peers["matchLabels"].items() <= labels.items() and all(labels[each["key"]] in each["values"] for each in peers["matchExpressions"])
    commands = [command_of(pod, container) for container in pod["spec"].get("initContainers", []) + pod["spec"]["containers"]]
    return "".join(run(*command, env=env) for command, env in commands)


def run_chart_job(kind):
    """Runs the chart's only job of a kind, whose name ends with a hash."""
    [name] = re.findall(rf"offers-{kind}-\w+", run("kubectl", "get", "jobs", "--output=name"))
    return run_job(name)


def job_fails(words, run_it, *arguments):
    try:
        output = run_it(*arguments)
    except AssertionError as error:
        assert words in str(error), error
    else:
        raise AssertionError(f"the job succeeded: {output}")


def check_values():
    step("helm lint, and values that must be refused")
    image = "--set=image.repository=registry.example/proffer"
    run("helm", "lint", "--strict", CHART, image)
    monitor = ["--set=podMonitor.enabled=true,podMonitor.keySecret=monitor"]
    run("helm", "lint", "--strict", CHART, image, *monitor, "--set=networkPolicy.enabled=false,restore.file=a.backup,restore.nodesDeleted=true")
    template = ["helm", "template", "offers", CHART]
    refused("image.repository", *template)
    refused("replica", *template, image, "--set=replica=5")
    refused("options.bootstrap is not allowed", *template, image, "--set=options.bootstrap=true")
    refused("would block scraping", *template, image, *monitor)
    refused("only one of", *template, image, "--set=restore.file=a,restore.verify=a")
    refused("Clear restore.without", *template, image, "--set=restore.without={erased.json}")
    refused("cannot see the cluster", *template, image, "--set=restore.file=a")
    refused("Clear restore.nodesDeleted", *template, image, "--set=restore.nodesDeleted=true")

    step("empty options are left out, claims are safe from pruning, and the page's upgrades keep the user's values")
    options = '--set-json=options={"no-a": "", "no-b": null, "no-c": [], "zero": 0, "off": false}'
    rendered = run(*template, image, options, "--set=restore.file=a,restore.nodesDeleted=true")
    assert "PROFFER_NO_" not in rendered and "PROFFER_ZERO" in rendered and "PROFFER_OFF" in rendered
    assert rendered.count("kind: PersistentVolumeClaim") == rendered.count("Prune=false,Delete=false") == rendered.count("prune: disabled") == 2
    assert rendered.count("nodeTaintsPolicy: Honor") == 2
    assert all("--reset-then-reuse-values" in line for line in PAGE.read_text().splitlines() if "helm upgrade offers" in line)


def check_start_up():
    step("the first install waits for all pods, and founds one cluster")
    run(BINARY, "certs", "init", NAMES)
    Path("admin.key").write_text(run(BINARY, "keys", "draw"))
    files = ["ca.crt=certs/ca.pem", "tls.crt=certs/offers.shop.svc.pem", "tls.key=certs/offers.shop.svc-key.pem"]
    run("kubectl", "create", "secret", "generic", "offers-tls", *(f"--from-file={file}" for file in files))
    run("kubectl", "create", "secret", "generic", "offers-admin", "--from-file=key=admin.key")
    export = "exports.lake.to=s3://lake/proffer,exports.lake.keySecret=offers-admin,exports.lake.format=ndjson"
    peers = "networkPolicy.operators[0].namespaceSelector.matchLabels.team=ops,networkPolicy.clients[0].ipBlock.cidr=10.0.0.0/8"
    run(*upgrade("image.repository=registry.example/proffer", "options.shards=2,options.timing=slow,backup.keep=1", export, peers))
    assert "proffer" in run_chart_job("bind")
    start(0, 1)
    expect_waiting(0, 1)
    start(2)
    until("the first write", lambda: call(f"{ADMIN_URL}/api/v1/categories", {"name": "First install"}))
    expect_one_cluster()
    assert sorted(member["zone"] for member in members()) == ["zone-a", "zone-b", "zone-c"], members()

    step("all pods restart")
    kill(0, 1, 2)
    start(2, 1, 0)
    expect_one_cluster()

    step("the first pod loses its volume while the others run")
    lose_volumes(0)
    expect_one_cluster()

    step("the first pod loses its volume while the others are down")
    kill(1, 2)
    lose_volumes(0)
    expect_waiting(0)
    start(1, 2)
    expect_one_cluster()

    step("the first pod loses its volume while the others accept connections and never answer")
    for ordinal in (1, 2):
        nodes[ordinal].send_signal(signal.SIGSTOP)
    lose_volumes(0)
    expect_waiting(0)
    for ordinal in (1, 2):
        nodes[ordinal].send_signal(signal.SIGCONT)
    expect_one_cluster()


def check_scaling():
    step("scaling up restarts no pod")
    template = get("statefulset", "offers")["spec"]["template"]
    run(*upgrade("replicas=5"))
    assert get("statefulset", "offers")["spec"]["template"] == template
    start(3, 4)
    expect_one_cluster()

    step("scaling down by the documented steps")
    last = next(member["node"] for member in members() if "offers-4." in json.dumps(member))
    proffer("cluster", "drain", last)
    proffer("cluster", "wait")
    proffer("cluster", "remove", last)
    run(*upgrade("replicas=4"))
    delete(4)
    expect_one_cluster()

    step("a new volume size by the documented steps keeps the pods")
    pod = get("pod", "offers-0")["metadata"]
    run("kubectl", "delete", "statefulset", "offers", "--cascade=orphan")
    run(*upgrade("storage.size=100Gi"))
    until("the pod's adoption", lambda: get("pod", "offers-0")["metadata"].get("ownerReferences"))
    assert get("pod", "offers-0")["metadata"]["uid"] == pod["uid"]


def check_jobs():
    """Returns the name of the backup."""
    step("the backup, consent and export jobs")
    files = [run_job(name, "offers-backup").split()[-1] for name in ("first", "second")]
    assert [os.path.exists(file) for file in files] == [False, True], files
    call(f"{ADMIN_URL}/api/v1/profiles/ann/preferences", {"optOuts": [{"scope": "all"}]}, "PUT")
    assert "opt-outs written: 1" in run_job("consent", "offers-consent")

    pod = pod_of("app.kubernetes.io/component=export-lake")
    command, env = command_of(pod, pod["spec"]["containers"][0])
    # `ops/test-long export` covers S3 itself.
    servers.append(subprocess.Popen([word.replace("s3://", "") for word in command] + ["--interval=1"], env=env, stderr=open("export.log", "w")))
    call(f"{ADMIN_URL}/api/v1/profiles/ben/preferences", {"optOuts": [{"scope": "all"}]}, "PUT")
    call(f"{ADMIN_URL}/api/v1/profiles/ben", method="DELETE")
    until("the exported erasure", lambda: any("erasure" in file.read_text() for file in Path("lake").glob("proffer/day=*/*.ndjson")))
    servers.pop().kill()
    run("kubectl", "delete", "jobs", "--all")

    step("the page's pod for the backup volume is admitted")
    run("kubectl", "create", "--filename=-", "--dry-run=server", input=re.search(r"apiVersion: v1\nkind: Pod\n[^`]*", PAGE.read_text())[0])
    return os.path.basename(files[1])


def check_losses(backup):
    step("a restore is verified beside the running nodes, and leaves out a missing file only when told to")
    run(*upgrade(f"restore.verify={backup}", "backup.tenants.new="))
    job_fails("opt-outs-new.ndjson", run_chart_job, "verify")
    run(*upgrade("restore.without={opt-outs-new.ndjson}"))
    assert "1 opt-outs were replayed" in run_chart_job("verify") and get("statefulset", "offers")["spec"]["replicas"] == 4
    run(*upgrade("restore.verify=,restore.without=null,backup.tenants.new=null"))

    step("the three first pods lose their volumes, while a pod that was added later is down")
    kill(0, 1, 2, 3)
    lose_volumes(0, 1, 2)
    expect_waiting(0, 1, 2)

    step("a pod that `kubectl scale` adds does not start")
    run("kubectl", "scale", "statefulset", "offers", "--replicas=5")
    start(4)
    assert nodes[4].wait(PATIENCE_SECONDS) == 1 and "--nodes does not list" in Path("offers-4.log").read_text()

    step("a restore is refused while old claims exist, can be retried, and brings back the data and the later opt-out")
    run("kubectl", "delete", "statefulset", "offers")
    refused("data-offers-", *upgrade(f"restore.file={backup}"))
    delete(0, 1, 2, 3, 4)
    run(*upgrade("restore.file=mistyped", "replicas=3"))
    job_fails("mistyped", run_chart_job, "restore")
    run(*upgrade(f"restore.file={backup}"))
    run_chart_job("restore")
    run(*upgrade("restore.file=,restore.without=null"))
    start(1, 2, 0)
    expect_one_cluster()
    assert '"all"' in call(f"{ADMIN_URL}/api/v1/profiles/ann/preferences")

    step("a second restore is refused while the restored nodes run, and while their claims exist")
    refused("would stop the running nodes", *upgrade(f"restore.file={backup}"))
    run("kubectl", "delete", "statefulset", "offers", "--cascade=orphan")
    refused("data-offers-0 exists", *upgrade(f"restore.file={backup}"))

    step("after the loss of all volumes, a single pod founds an empty cluster, whose jobs leave the old cluster's files alone")
    run(*upgrade("replicas=1"))
    delete(1, 2)
    lose_volumes(0)
    until("offers-0 to be ready", lambda: probe(0, "readinessProbe"))
    assert "First install" not in call(f"{ADMIN_URL}/api/v1/categories")
    backups = Path(run_job("third", "offers-backup").split()[-1]).parent
    job_fails("a different cluster", run_job, "consent-of-empty", "offers-consent")
    assert (backups / backup).exists() and "ann" in (backups / "opt-outs-default.ndjson").read_text()

    step("the consent job works again once the old cluster's files are moved away")
    (backups / "old").mkdir()
    for file in ("opt-outs-default.ndjson", "erased.json"):
        (backups / file).rename(backups / "old" / file)
    run_job("consent-of-new", "offers-consent")

    step("the page's values mount the keys for single sign-on, and null removes an option")
    Path("sign-on.yaml").write_text(re.search(r"options: \{jwks[^`]*", PAGE.read_text())[0])
    run(*upgrade("options.shards=null"), "--values=sign-on.yaml")
    pod = get("statefulset", "offers")["spec"]["template"]["spec"]
    assert pod["volumes"][-1]["name"] == pod["containers"][0]["volumeMounts"][-1]["name"] == "jwks"
    assert "PROFFER_JWKS" in str(pod) and "PROFFER_SHARDS" not in str(pod)


def main():
    work = tempfile.mkdtemp(prefix="proffer-helm-")
    os.chdir(work)
    os.umask(0o077)
    try:
        set_up_names()
        check_values()
        start_kubernetes()
        check_start_up()
        check_scaling()
        check_losses(check_jobs())
    except BaseException:
        print(f"The logs are in {work}", file=sys.stderr)
        raise
    finally:
        for process in [*nodes.values(), *servers]:
            process.kill()
            process.wait()
    shutil.rmtree(work)
    step("passed")


main()
