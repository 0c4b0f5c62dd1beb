"""Test the checks of `make release` on a small repository, without compiling anything."""

import subprocess
import tarfile
import zipfile
from pathlib import Path

import pytest

from tests.support.requirements import needs_program
from tools import release
from tools.pure_wheel import TAG

pytestmark = needs_program("git")

PACKED = {
    "CHANGELOG.md": "## 1.2.3\n\n## 1.2.2\n",
    "dengine/version.py": "VERSION = '1.2.3'",
    "dengine/core.pyx": "",
}
OTHERS = {".gitignore": "dist\nbuild\n*.key", "build/site/index.html": "", "dengine/n1.key": ""}
WHEEL = "dist/dengine-1.2.3-cp311-cp311-manylinux_2_34_x86_64.whl"
PURE_WHEEL = f"dist/dengine-1.2.3-{TAG}.whl"
INSTALLED = [
    "dengine/_core/compiled.cpython-311-x86_64-linux-gnu.so",
    "dengine/version.py",
    "dengine-1.2.3.dist-info/licenses/LICENSE",
]


def commit(root: Path) -> None:
    release.git(root, "add", ".")
    release.git(
        root,
        "-c",
        "user.name=test",
        "-c",
        "user.email=",
        "commit",
        "--allow-empty",
        "--no-gpg-sign",
        "--message=test",
    )


def pack(
    root: Path, sources: list[str], installed: list[str], pure: list[str] = INSTALLED[1:]
) -> None:
    (root / "dist").mkdir()
    with tarfile.open(root / "dist/dengine-1.2.3.tar.gz", "w:gz") as sdist:
        for name in sources:
            sdist.add(root / name, f"dengine-1.2.3/{name}")
    for file, names in ((WHEEL, installed), (PURE_WHEEL, pure)):
        with zipfile.ZipFile(root / file, "w") as wheel:
            for name in names:
                wheel.writestr(name, "")


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for name, text in (PACKED | OTHERS).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    release.git(tmp_path, "init")
    commit(tmp_path)
    return tmp_path


def test_valid_release_gets_checksums(root: Path) -> None:
    optional = "dengine/_core/http/http2.cpython-311-x86_64-linux-gnu.so"
    pack(root, [*PACKED], [*INSTALLED, optional])
    for _ in range(2):
        assert not [*release.faults_of_sources(root), *release.faults_of_packages(root)]
        release.seal(root)
        output = subprocess.check_output(["sha256sum", "--check", release.SUMS], cwd=root / "dist")
        assert output.count(b": OK") == 4


@pytest.mark.parametrize("text", ["", "## 1.2.2", "## 1.2.3, not released", "## 1.3.0\n## 1.2.3"])
def test_changelog_must_start_with_the_version(root: Path, text: str) -> None:
    (root / "CHANGELOG.md").write_text(text)
    commit(root)
    [fault] = release.faults_of_sources(root)
    assert "'## 1.2.3'" in fault


@pytest.mark.parametrize("name", ["dengine/core.pyx", "new.py"])
def test_uncommitted_changes_are_rejected(root: Path, name: str) -> None:
    (root / name).write_text("pass")
    [fault] = release.faults_of_sources(root)
    assert fault.startswith(f"{name} is not committed")


def test_version_tag_must_point_to_head(root: Path) -> None:
    release.git(root, "tag", "--no-sign", "v1.2.3")
    assert not [*release.faults_of_sources(root)]
    commit(root)
    [fault] = release.faults_of_sources(root)
    assert "names another commit" in fault


def test_packages_must_match_the_commit(root: Path) -> None:
    assert "run make wheels" in next(release.faults_of_packages(root))
    pack(root, [*PACKED, "dengine/n1.key"], INSTALLED[1:])
    (root / "dist/dengine-1.2.2.tar.gz").touch()
    old, stray, missing = release.faults_of_packages(root)
    assert "1.2.2.tar.gz is no package of this release" in old
    assert ".tar.gz holds dengine/n1.key" in stray
    assert ".whl lacks dengine/_core/compiled.so" in missing


def test_pure_wheel_is_required_and_has_no_core(root: Path) -> None:
    pack(root, [*PACKED], INSTALLED, INSTALLED)
    [fault] = release.faults_of_packages(root)
    assert f"{TAG}.whl holds dengine/_core/compiled.so" in fault
    (root / PURE_WHEEL).unlink()
    assert "run make wheels" in next(release.faults_of_packages(root))


@pytest.mark.parametrize(
    "incompatible", [WHEEL.replace("311", "313"), WHEEL.replace("2_34", "2_39")]
)
def test_image_uses_only_a_compatible_wheel(root: Path, incompatible: str) -> None:
    pack(root, [], [])
    assert release.wheel_for_image(root) == WHEEL
    (root / WHEEL).rename(root / incompatible)
    assert release.wheel_for_image(root) is None
