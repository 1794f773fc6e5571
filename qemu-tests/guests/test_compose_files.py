"""How Compose files and the files beside them are read: docs/reference/compose.md."""

import json
import random
import re
import shutil
import subprocess

import pytest

from conda import conda_program
from guests import image
from home import Home
from variants import long

TEMPLATES = [
    *["${SET}", "$SET-", "${EMPTY:-a b}", "${EMPTY-c}", "${NONE:-${SET}}", "${SET:+d}", "${NONE+e}", "${NONE}"],
    *["${SET:?f}", "$$", "$$SET", "$1", "${NONE:-{g}}", "${COMPOSE_PROJECT_NAME}", "${GIVEN}", "${DERIVED}"],
]
TEXT = ["a", "é", " ", "\t", "#", " #", "=", ":", "%", "*", "~"]
ESCAPES = [rf"\{letter}" for letter in ["n", "t", "r", "f", "a", "b", "v", "x", "\\", '"', "0101", "0z", " "]]
SCALARS = "True FALSE tRue yes off nULL inf 1:30 12e4567 1__0 _1 0x 1.2.3 1e -0 . 0x" + "1a2b" * 8
MERGED = {
    "environment": ["{A: 1, B: 2}", "[B=3, C=4]", "{A: null, SET: null}", "!override {D: 5}", "!reset {}"],
    "entrypoint": ["[a, b]", "c d", "[e]", "!reset null"],
    "working_dir": ["/a", "/b", "!reset null"],
    "volumes": [
        "['va:/a']",
        "['vb:/a:ro', 'va:/b']",
        "[{type: volume, source: vb, target: /b}]",
        "!override ['va:/c']",
    ],
    "networks": ["[a]", "{a: {aliases: [x]}}", "{a: {aliases: [z]}, b: null}", "!override [b]", "!reset []"],
}


@pytest.fixture(scope="module")
def node():
    with Home.start() as home:
        yield home


@pytest.fixture(scope="module")
def box(node):
    return image(node.directory / "box.tar", "", name="box:1", Entrypoint=[], Env=[], Volumes={}, ExposedPorts={})


def write(directory, files):
    for path, text in files.items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_text(text)


def mixture(rng, pieces):
    return "".join(rng.choices(pieces, k=rng.randrange(7)))


def scalar(rng):
    """A YAML value, without the documented differences: leading zeros, dates and long numbers."""
    integer, text = rng.randrange(1, 1 << rng.randrange(2, 49)), mixture(rng, [*TEXT, *TEMPLATES, *ESCAPES, "'"])
    numbers = [format(integer, form) for form in ["d", "_d", "#x", "#X", "#o", "#b", ".2f", ".3e"]]
    numbers += [f".{integer}0", f"{integer}E-{rng.randrange(30)}"]
    quoted = [json.dumps(text), "'" + text.replace("'", "''") + "'", f"{rng.choice('|>')}\n        x{text}\n        y"]
    return rng.choice([rng.choice(["", "-", "+"]) + rng.choice(numbers), rng.choice(SCALARS.split()), *quoted])


def command(rng):
    quoted = [quote + mixture(rng, [*TEXT, *TEMPLATES, *ESCAPES, *";(`\n"]) + quote for quote in "'\"" * 6]
    pieces = [*TEXT, *TEMPLATES, *ESCAPES, *quoted, "\n", "\\\n", " $$(a 'b')", "`a 'b'`", " '' "]
    return "run " + mixture(rng, pieces) + mixture(rng, pieces) + rng.choice(["", "", "", " && b", " 2>b", ";b"])


def environment_file(rng):
    lines = []
    for name in rng.choices("ABCDEFGH", k=8):
        quote = rng.choice(["", "'", '"'])
        value = mixture(rng, [*TEXT, *TEMPLATES, *ESCAPES, "${A}", "${E}", "${F:-f}", *["\n"] * len(quote)])
        start = rng.choice(["", " ", "export ", "export\t"]) + name + rng.choice(["=", " = ", ": "])
        lines.append(start + quote + value + quote + rng.choice(["", " ", " # note"]) + "\n")
    return "".join(lines)


def generated_project(rng):
    """The files of a project by name."""

    def some_keys():
        return "".join(f"    {key}: {rng.choice(MERGED[key])}\n" for key in rng.sample(list(MERGED), 3))

    files = {".env": "SET=set\nEMPTY=\nGIVEN=hidden\nDERIVED=$SET+$GIVEN\n"}
    main = "name: generated\nvolumes: {va: {}, vb: {}}\nnetworks: {a: {}, b: {internal: true}}\nservices:\n"
    second = override = "services:\n"
    for number in range(30):
        main += f"  s{number}:\n    image: box:1\n    command: {json.dumps(command(rng))}\n"
        if number % 2:
            main += some_keys()
            second += f"  s{number}:\n{some_keys()}"
            override += f"  s{number}:\n{some_keys()}"
        else:
            files |= {f"{number}{suffix}.env": environment_file(rng) for suffix in "ab"}
            main += f"    env_file: [{number}a.env, {number}b.env]\n    environment:\n"
            main += "".join(f"      {name}: {scalar(rng)}\n" for name in "AIJKLMNOPQRSTUVW")
    return files | {"compose.yaml": f"{main}---\n{second}", "compose.override.yaml": override}


def read_by_docker(directory):
    variables = {"HOME": str(directory), "DOCKER_HOST": f"unix://{directory}/no-daemon", "GIVEN": "given"}
    line = [conda_program("docker-compose"), "config", "--format", "json"]
    result = subprocess.run(line, cwd=directory, env=variables, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    return {
        name: {
            "command": (service["entrypoint"] or []) + service["command"],
            "environment": {key: value for key, value in service.get("environment", {}).items() if value is not None},
            "directory": service.get("working_dir"),
            "mounts": {one["target"]: (one["source"], "read_only" in one) for one in service.get("volumes", [])},
            "networks": {key: set((one or {}).get("aliases", [])) for key, one in service["networks"].items()},
        }
        for name, service in json.loads(result.stdout.replace("$$", "$"))["services"].items()
    }


def comparable(container):
    defaults = {"PATH", "HOME", "HOSTNAME"}
    return {
        "command": container["command"],
        "environment": {key: value for key, value in container["environment"].items() if key not in defaults},
        "directory": container["directory"],
        "mounts": {one["target"]: (one["source"]["Volume"], one["is_read_only"]) for one in container["mounts"]},
        "networks": {key: set(one["aliases"]) for key, one in container["networks"].items()} or {"default": set()},
    }


@pytest.mark.parametrize("run", [0, *map(long, range(1, 11))])
def test_generated_files_are_read_as_by_docker_compose(node, box, rng, tmp_path, run):
    """The short run always has the same files, and the long ones search for new differences."""
    write(tmp_path, generated_project(rng if run else random.Random(0)))
    expected = read_by_docker(tmp_path)
    options = ["--name", f"run{run}", "--env", "GIVEN=given", "--no-start", "--yes"]
    node.run_json("app", "install", tmp_path / "compose.yaml", box, *options)
    [file] = node.data.glob(f"servers.d/run{run}.*/.application.json")
    installed = json.loads(file.read_text())["containers"]
    assert installed.keys() == expected.keys()
    for name, one in installed.items():
        assert comparable(one["container"]) == expected[name], name


def test_update_applies_edits_and_keeps_mapped_paths(node, box, tmp_path):
    volumes = ["./config:/config", "./large:/large", "./late:/late", "/srv/data:/all", "/srv/data/part:/part"]
    volumes += ["./uploads:/uploads", "./single:/single", "./written:/written"]
    service = {"image": "box:1", "command": "busybox sleep 600", "stop_signal": "SIGKILL", "volumes": volumes}
    write(tmp_path, {"compose.yaml": json.dumps({"services": {"a": service}})})
    write(tmp_path / "config", dict.fromkeys(["edited", "untouched", "gone/same", "gone/changed", "link"], "old"))
    write(tmp_path, dict.fromkeys(["uploads/a", "single", "written", "config/both", "config/db", "config/d/a"], "old"))
    write(tmp_path / "large", {"file": "old", "zeros": "\0" * (17 << 20)})

    def shell(script):
        result = node.trousseau("app", "exec", "edits", "--", "busybox", "sh", "-ec", script)
        assert result.returncode == 0, result.stderr
        return result.stdout.split()

    install = ["app", "install", tmp_path / "compose.yaml", box, "--name", "edits", "--yes"]
    assert "--map-path '/srv/data=srv-data'" in node.trousseau(*install).stderr
    node.run_json(*install, "--map-path", "/srv/data=srv-data")
    shell("cd /config; echo own | tee both untouched gone/changed /part/file; chown 7 edited; ln -sf untouched link")
    shell("cd /config; rm -r d; echo own | tee d created db-wal /written")
    conflicts = ["written", *(f"config/{name}" for name in ["both", "both-wal", "created", "db", "d/a", "link"])]
    write(tmp_path, dict.fromkeys([*conflicts, "single"], "new"))
    (tmp_path / "uploads/a").unlink()
    shutil.rmtree(tmp_path / "config/gone")
    write(tmp_path, dict.fromkeys(["config/edited", "config/more/a", "large/file", "late/a"], "new"))
    result = node.trousseau(*install, "--watch", 0)
    assert result.returncode == 0 and "./large is large and writable" in result.stderr, result.stderr
    assert sorted(shell("grep . $(find /all /config /large/file /late /single /uploads /written -type f)")) == [
        "/all/part/file:own",
        "/config/both:own",
        "/config/created:own",
        "/config/d:own",
        "/config/db-wal:own",
        "/config/db:old",
        "/config/edited:new",
        "/config/gone/changed:own",
        "/config/gone/same:old",
        "/config/more/a:new",
        "/config/untouched:own",
        "/large/file:old",
        "/late/a:new",
        "/single:new",
        "/uploads/a:old",
        "/written:own",
    ]
    assert shell("readlink /config/link") == ["untouched"]
    log = node.trousseau("app", "logs", "edits").stdout
    assert set(re.findall('version of "(.*)"; yours is not applied', log)) == set(conflicts), log
    assert shell("stat -c %u /config/edited") == ["7"]


def install_stopped(node, box, directory, name, **keys):
    """Returns the messages, and the file that defines the containers."""
    write(directory, {"compose.yaml": json.dumps({"services": {"a": {"image": "box:1", "command": "run", **keys}}})})
    result = node.trousseau("app", "install", directory / "compose.yaml", box, "--name", name, "--no-start", "--yes")
    assert result.returncode == 0, result.stderr
    return result.stderr, max(node.data.glob(f"servers.d/{name}.*/.application.json"))


def test_generated_password_overrides_another_env_file(node, box, tmp_path):
    def install(*files):
        messages, file = install_stopped(node, box, tmp_path, "password", env_file=files)
        return messages, json.loads(file.read_text())["containers"]["a"]["container"]["environment"]

    write(tmp_path, {"a": "DB_PASSWORD=other", "b": "URL=$DB_PASSWORD", "c": "DB_PASSWORD=own\nOWN=$DB_PASSWORD"})
    _, before = install("b")
    messages, after = install("a", "b", "c")
    assert (after["URL"], after["OWN"]) == (before["URL"], "own")
    assert "${DB_PASSWORD} is a generated password" in messages


def test_first_update_after_0_3_names_the_differences(node, box, tmp_path):
    write(tmp_path, {"env": "SAME=1\nPASSWORD=hunter2\t# note"})
    keys = {"env_file": "env", "volumes": ["./data/${COMPOSE_PROJECT_NAME}:/db", "same:/same"]}
    _, file = install_stopped(node, box, tmp_path, "older", **keys)
    # Release 0.3 read these values, and did not keep the Compose file.
    file.write_text(file.read_text().replace(r"\t# note", "").replace("data/older", "data"))
    file.with_name("compose.yaml").unlink()
    result = node.trousseau("app", "update", "older")
    assert result.returncode != 0 and "hunter2" not in result.stderr, result.stderr
    assert re.findall("a: the (.*) differs", result.stderr) == ["variable PASSWORD", "mount at /db"]
    assert "differs" in install_stopped(node, box, tmp_path, "older", **keys)[0]
    assert "differs" not in install_stopped(node, box, tmp_path, "older", environment=["SAME=2"])[0]
