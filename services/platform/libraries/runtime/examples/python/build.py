"""Links a script, the modules that it imports and the interpreter into one static program:

    /usr/bin/python3 build.py guestbook.py      # writes ./guestbook

Needs a C compiler and Debian's libpython3-dev. C extension modules work only if they are built into
the interpreter (`sys.builtin_module_names`): `socket` and `zlib` are, `ssl` and `sqlite3` are not.
"""

import marshal
import subprocess
import sys
import sysconfig
from modulefinder import ModuleFinder
from pathlib import Path

# The standard library imports these only for its self-tests and for help().
UNUSED = ["doctest", "pdb", "pydoc", "test", "unittest"]
MAIN = """
int main(void) {
    PyConfig config;
    PyImport_FrozenModules = modules;
    PyConfig_InitIsolatedConfig(&config); // no environment, no signal handlers
    config.site_import = 0;
    config.module_search_paths_set = 1; // no module comes from a file
    PyConfig_SetString(&config, &config.home, L"/");
    PyConfig_SetString(&config, &config.executable, L"/program"); // avoids a call to getcwd(2)
    PyConfig_SetString(&config, &config.stdio_encoding, L"utf-8");
    PyStatus status = Py_InitializeFromConfig(&config);
    if (PyStatus_Exception(status)) Py_ExitStatusException(status);
    if (PyImport_ImportFrozenModule("__main__") < 0) {
        PyErr_Print();
        Py_Exit(1);
    }
    Py_Exit(0);
}
"""


def frozen_modules(script):
    """Generates the C table of frozen modules: the script and everything that it imports."""
    finder = ModuleFinder([str(script.parent), *sys.path[1:]], excludes=UNUSED)
    finder.run_script(str(script))
    finder.import_hook("encodings", fromlist=["ascii", "latin_1", "utf_8"])
    rows = []
    for name, module in finder.modules.items():
        if module.__code__:
            code = marshal.dumps(module.__code__)
            text = "".join(f"\\{byte:o}" for byte in code)
            rows.append(f'{{"{name}", (const unsigned char *)"{text}", {len(code)}, {int(bool(module.__path__))}}},\n')
    shared = sorted(name for name, module in finder.modules.items() if module.__file__ and not module.__code__)
    print("Left out, which matters only if the script needs them:", *shared)
    return f"static const struct _frozen modules[] = {{\n{''.join(rows)}{{0}}}};\n"


def main(script):
    source = f"#include <Python.h>\n{frozen_modules(script)}{MAIN}"
    include, directory, library = sysconfig.get_config_vars("INCLUDEPY", "LIBPL", "LIBRARY")
    command = ["cc", "-static", "-s", "-o", script.stem, f"-I{include}", "-xc", "-", f"-L{directory}", f"-l:{library}"]
    command += ["-lexpat", "-lz", "-lm"]
    done = subprocess.run(command, input=source, stderr=subprocess.PIPE, text=True)
    # Even a successful link warns about dlopen, getpwnam and getaddrinfo, which a service cannot
    # use.
    sys.exit(done.stderr if done.returncode else 0)


if __name__ == "__main__":
    main(Path(sys.argv[1])) if len(sys.argv) == 2 else sys.exit(__doc__)
