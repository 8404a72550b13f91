"""Follows the README and then the tutorial in one folder outside the checkout."""

import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
TIMEOUT_SECONDS = 120


def code_blocks(section: str) -> list[tuple[str, str]]:
    """Returns the language and the text of each block."""
    return re.findall(r"(?ms)^```(\w+)[^\n]*\n(.*?)^```", section)


def steps() -> list[str]:
    """Returns the README's first service, followed by the tutorial's later steps."""
    sections = (ROOT / "README.md").read_text().split("\n## ")
    readme = next(text for text in sections if text.startswith("Your first service"))
    _, first, *later = (ROOT / "docs/tutorial.md").read_text().split("\n## ")
    if code_blocks(readme) != code_blocks(first):
        raise SystemExit("the README and the tutorial's step 1 must have the same code")
    return [readme, *later]


def patched(source: str, diff: str) -> str:
    lines = diff.splitlines(keepends=True)
    before = "".join(line[1:] for line in lines if not line.startswith("+"))
    after = "".join(line[1:] for line in lines if not line.startswith("-"))
    if source.count(before) != 1:
        raise SystemExit(f"this change must apply in exactly one place:\n{diff}")
    return source.replace(before, after)


def cargo(folder: Path, *arguments: str) -> None:
    environment = {**os.environ, "CARGO_TARGET_DIR": str(TARGET)}
    command = ["cargo", "--quiet", *arguments]
    subprocess.run(command, cwd=folder, env=environment, check=True)


def place_order(shop: Path, order: int) -> None:
    """Runs the service until it has shipped a new order, which must get this id."""
    output, shipped = shop / "output", f"order {order} shipped\n"
    with output.open("w") as file:
        command = [str(TARGET / "debug/shop"), "1999"]
        service = subprocess.Popen(command, cwd=shop, stdout=file, stderr=file)
    deadline = time.monotonic() + TIMEOUT_SECONDS
    try:
        while service.poll() is None:
            if time.monotonic() > deadline:
                raise SystemExit(f"the service timed out:\n{output.read_text()}")
            if shipped in output.read_text():
                service.send_signal(signal.SIGINT)
            time.sleep(0.2)
    finally:
        service.kill()
        service.wait()
    text = output.read_text()
    if not re.search(f"(?s)order {order} charged.*{shipped}", text):
        raise SystemExit(f"order {order} was not charged and then shipped:\n{text}")


def follow(work: Path) -> None:
    (work / "keylane").symlink_to(ROOT)
    cargo(work, "new", "--vcs", "none", "shop")
    shop = work / "shop"
    # A new release of a dependency must not fail an unchanged tree.
    shutil.copy(ROOT / "Cargo.lock", shop)
    manifest, source = shop / "Cargo.toml", ""
    for order, step in enumerate(steps(), start=1):
        for language, block in code_blocks(step):
            if language == "toml":
                text = manifest.read_text()
                manifest.write_text(text.replace("[dependencies]\n", block))
            elif language == "diff":
                source = patched(source, block)
            else:
                source += block
        (shop / "src/main.rs").write_text(source)
        for command in re.findall(r"`cargo (add [^`]*|test)`", step):
            cargo(shop, *command.split())
        cargo(shop, "build")
        place_order(shop, order)
        print("ran:", step.splitlines()[0], flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        follow(Path(name))
