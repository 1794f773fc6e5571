"""A pytest plugin that assigns the test files to parallel workers, and prints how long each file
took."""

import gc
import os
import re
import sys
from collections import Counter
from itertools import chain
from pathlib import Path

import pytest
from xdist.scheduler import LoadFileScheduling

QEMU_GROUPS = [
    ["test_machine.py", "test_disk_encryption.py", "test_ktls.py", "test_secure_boot.py", "test_tpm.py"],
    ["test_profiles.py", "test_machine_limits.py", "test_drives.py", "test_withdrawal.py", "test_aarch64.py",
     "test_appliance_processes.py", "test_debian.py"],
    ["test_machine_guests.py", "test_machine_hardware.py", "test_setup.py", "test_power_cut.py",
     "test_three_machines.py", "test_appliance.py"],
]
"""The files that run QEMU; their tests get the marker `qemu`. One worker runs each group, and no
other test runs meanwhile: an emulated computer that is starved of CPU time misses timeouts, and its
clock falls behind."""

SLOW_FILES = [
    "test_soak.py", "test_combinations.py", "test_failover.py", "test_volumes.py", "test_application_restore.py",
    "test_cluster_status.py", "test_node_failures.py", "test_garbage.py", "test_console.py",
    "test_console_users.py", "test_released.py", "test_released_commands.py", "test_host_names.py",
    "test_updates.py", "test_lost_first_node.py", "test_volume_format.py", "test_volume_integrity.py",
    "test_volume_removal.py",
    "test_year.py", "test_outages.py", "test_settings.py",
    "test_two_releases.py", "test_functions.py", "test_own_services.py", "test_examples.py",
    "test_hour_of_faults.py", "test_servers.py", "test_real_applications.py",
    "test_publish.py", "test_https.py", "test_hostile.py", "test_tutorials.py", "test_directory.py",
    "test_nat.py", "test_like_docker.py", "test_application_placement.py", "test_operation.py",
    "test_placement.py", "test_recovery.py", "test_faults.py", "test_full_disk.py", "test_data_safety.py",
    "test_cluster.py", "test_alerts.py", "test_monitoring.py", "test_remote_services.py", "test_home_servers.py",
    "test_mail_recipe.py",
    "test_over_ssh.py", "test_idle.py", "test_scripts.py", "test_slow_links.py", "test_disks.py",
    "test_console_cluster.py", "test_idle_node.py", "test_self_service.py", "test_handover.py",
    "test_contexts.py", "test_login_rights.py", "test_site_login.py", "test_ldap.py", "test_openid_provider.py",
    "test_public_console.py", "test_calls_media.py", "test_scheduled_backups.py", "test_image.py",
    "test_console_overview.py", "test_listing.py", "test_debug_ssh.py", "test_bad_input.py", "test_apps.py",
    "test_console_trash.py", "test_links_and_erasure.py", "test_firefox.py", "test_console_logins.py",
    "test_command_line_clients.py",
    "test_router.py", "test_http_versions.py", "test_matrix_recipe.py", "test_git_recipe.py", "test_many_sites.py",
]
"""Slow files start next, so that no worker is left running one alone at the end."""

CPU_TIME = "cpu_time"


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Each worker imports all test files. Their rewritten assertions are cached even with
    PYTHONDONTWRITEBYTECODE, which container images often set. The imported objects live until the
    end, so the garbage collector need not visit them."""
    setting, sys.dont_write_bytecode = sys.dont_write_bytecode, False
    gc.disable()
    try:
        return (yield)
    finally:
        sys.dont_write_bytecode = setting
        gc.freeze()
        gc.enable()


def pytest_ignore_collect(collection_path, config):
    """Skips unneeded files, because each worker needs seconds to import all of them."""
    if re.fullmatch(r"qemu( and not long)?", config.option.markexpr) and collection_path.match("test_*.py"):
        return collection_path.name not in chain(*QEMU_GROUPS) or None
    return None


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(items):
    for item in items:
        if item.path.name in chain(*QEMU_GROUPS):
            item.add_marker("qemu")
    ranks = {name: rank for rank, name in enumerate(chain(*QEMU_GROUPS, SLOW_FILES))}
    items.sort(key=lambda item: ranks.get(item.path.name, len(ranks)))


class Scheduler(LoadFileScheduling):
    """Gives each file, or each of QEMU_GROUPS, to one worker."""

    def _split_scope(self, nodeid):
        file = super()._split_scope(nodeid)
        return next((group[0] for group in QEMU_GROUPS if Path(file).name in group), file)


def pytest_xdist_make_scheduler(config, log):
    return Scheduler(config, log)


def cpu_time():
    """The CPU seconds of this process and of the children that it has waited for. This includes
    clients and QEMU, but not the services of a node that was killed."""
    return sum(os.times()[:4])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item):
    item.cpu_time_before = cpu_time()
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if call.when == "teardown":
        report.user_properties.append((CPU_TIME, cpu_time() - item.cpu_time_before))
    return report


def pytest_terminal_summary(terminalreporter):
    elapsed, cpu = Counter(), Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                elapsed[report.fspath] += report.duration
                cpu[report.fspath] += dict(report.user_properties).get(CPU_TIME, 0)
    if len(elapsed) > 1:
        terminalreporter.section("seconds per file: elapsed, and CPU time without killed nodes")
        for file, seconds in elapsed.most_common():
            terminalreporter.line(f"{seconds:6.0f} {cpu[file]:6.0f}  {file}")
        terminalreporter.line(f"{elapsed.total():6.0f} {cpu.total():6.0f}  total")
