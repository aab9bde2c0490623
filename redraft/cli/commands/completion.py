"""`redraft completion bash|zsh|fish`: a script for a shell, which then completes commands and the server's options.

echo 'eval "$(redraft completion bash)"' >> ~/.bashrc
"""

from __future__ import annotations

from redraft.cli.commands import cluster
from redraft.cli.common.parser import Parser
from redraft.config.options import OPTIONS

BASH = """\
_redraft() {
  local word=${COMP_WORDS[COMP_CWORD]} words=""
  if [ "$COMP_CWORD" = 1 ]; then
    words="@COMMANDS@"
  elif [ "${COMP_WORDS[1]}" = server ]; then
    words="@OPTIONS@"
  else
    case ${COMP_WORDS[1]} in
      log|image|repair|recover|local|restore|cluster|completion) words="--help" ;;
      top|check) words="--node-address --password --tls --help" ;;
      *) words="--node-address --password --tls --json --help" ;;
    esac
  fi
  COMPREPLY=($(compgen -W "$words" -- "$word"))
}
complete -o default -F _redraft redraft
"""
FISH = """\
complete -c redraft -n __fish_use_subcommand -f -a "@COMMANDS@"
for option in @NAMES@
  complete -c redraft -n "__fish_seen_subcommand_from server" -l $option
end
"""
SCRIPTS = {"bash": BASH, "zsh": f"autoload -U +X bashcompinit && bashcompinit\n{BASH}", "fish": FISH}


def run(words: list[str]) -> int:
    """Run `redraft completion` and return the exit status."""
    from redraft.cli.main import MODULES

    parser = Parser(
        prog="redraft completion",
        description="What a shell completes words by.",
        examples=(
            "redraft completion bash > /etc/bash_completion.d/redraft",
            "redraft completion fish > ~/.config/fish/completions/redraft.fish",
        ),
    )
    parser.add_argument("shell", choices=SCRIPTS)
    shell = parser.parse_args(words).shell
    names = [option.name for option in OPTIONS]
    filled = {
        "@COMMANDS@": " ".join(sorted({*MODULES, *cluster.COMMANDS})),
        "@OPTIONS@": " ".join(f"--{name}" for name in names),
        "@NAMES@": " ".join(names),
    }
    script = SCRIPTS[shell]
    for mark, text in filled.items():
        script = script.replace(mark, text)
    print(script, end="")
    return 0
