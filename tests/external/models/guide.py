"""Runs docs/guide/train-a-model.md against a node: its `shell` blocks in order, each checked by the `text` block after it."""
import os, pathlib, re, subprocess, sys, tempfile

from nodes import ROOT, serve

binary = pathlib.Path(sys.argv[1]).resolve()
blocks = re.findall(r"^```(shell|text)\n(.*?)^```$", (ROOT / "docs/guide/train-a-model.md").read_text(), re.M | re.S)
with serve(binary, "--ephemeral") as node, tempfile.TemporaryDirectory() as folder:
    pathlib.Path(folder, "proffer").symlink_to(binary)
    script = "".join(text for kind, text in blocks if kind == "shell").replace("127.0.0.1:7070", node.address)
    environment = {**os.environ, "PATH": f"{folder}:{os.environ['PATH']}", "PROFFER_URL": node.url}
    run = subprocess.run(["bash", "-euo", "pipefail", "-c", script], cwd=folder, env=environment, text=True,
                         stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
print(run.stdout)
run.check_returncode()
rest = run.stdout
for piece in re.split("[\n…]", "".join(text for kind, text in blocks if kind == "text")):
    assert piece.strip() in rest, f"the guide shows {piece!r}, which was not printed"
    rest = rest[rest.index(piece.strip()) + len(piece.strip()):]
before, _, after = map(float, re.findall(r"clicks per visit: (\S+)", run.stdout))
served, *candidates = [[float(end) for end in ends] for ends in re.findall(r"(\d\.\d+) to (\d\.\d+)", run.stdout)]
assert after > 1.5 * before, "the new model must earn more"
assert len(candidates) == 2 and all(lower > served[1] for lower, _ in candidates), "the evaluation must foresee the gain"
print(f"the guide holds: {before} clicks per visit before, {after} after")
