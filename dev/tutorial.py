"""Follows docs/tutorial.md outside the checkout, and builds the service after each step."""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent


def patched(source: str, diff: str) -> str:
    lines = diff.splitlines(keepends=True)
    before = "".join(line[1:] for line in lines if not line.startswith("+"))
    after = "".join(line[1:] for line in lines if not line.startswith("-"))
    if source.count(before) != 1:
        raise SystemExit(f"this change must apply in exactly one place:\n{diff}")
    return source.replace(before, after)


def cargo(folder: Path, *arguments: str) -> None:
    target = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
    environment = {**os.environ, "CARGO_TARGET_DIR": str(target)}
    command = ["cargo", "--quiet", *arguments]
    subprocess.run(command, cwd=folder, env=environment, check=True)


def follow(work: Path) -> None:
    (work / "keylane").symlink_to(ROOT)
    cargo(work, "new", "--vcs", "none", "shop")
    shop = work / "shop"
    # A new release of a dependency must not fail an unchanged tree.
    shutil.copy(ROOT / "Cargo.lock", shop)
    manifest, source = shop / "Cargo.toml", ""
    for step in (ROOT / "docs/tutorial.md").read_text().split("\n## ")[1:]:
        for language, block in re.findall(r"(?ms)^```(\w+)[^\n]*\n(.*?)^```", step):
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
        print("built:", step.splitlines()[0], flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        follow(Path(name))
