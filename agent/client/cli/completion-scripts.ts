/**
 * The shells' completion scripts. They only call `shoal __complete -- WORD...` (completion.ts), so an installed script
 * stays correct after an upgrade. That command prints `files`, `directories` or `words`, and then one
 * `WORD<tab>DESCRIPTION` per line. For `--option=value`, the words are only the values.
 */

// COMP_WORDS is split at ":" and "=", which would break up "-H ssh://host". The script splits the line itself.
const BASH = `# bash completion for shoal
_shoal() {
  local line=\${COMP_LINE:0:COMP_POINT} kind word
  local -a words
  read -ra words <<<"\${line//[\\"\\']/}"
  [[ $line == *[[:space:]] ]] && words+=("")
  COMPREPLY=()
  {
    read -r kind
    while IFS=$'\\t' read -r word _; do COMPREPLY+=("$word"); done
  } < <("\${words[0]/#\\~/$HOME}" __complete -- "\${words[@]:1}" 2>/dev/null)
  case $kind in
    files) compopt -o default ;;
    directories) compopt -o dirnames ;;
  esac
}
complete -F _shoal shoal
`;

const ZSH = `#compdef shoal
_shoal() {
  local -a lines matches
  lines=("\${(@f)$(\${(Q)~words[1]} __complete -- "\${(@Q)words[2,CURRENT-1]}" "\${(Q)PREFIX}" 2>/dev/null)}")
  compset -P 1 '--*='
  case $lines[1] in
    files) _files ;;
    directories) _files -/ ;;
    *)
      matches=("\${(@)\${(@)lines[2,-1]}/$'\\t'/:}")
      _describe shoal matches
      ;;
  esac
}
if [[ $funcstack[1] == _shoal ]]; then _shoal "$@"; else compdef _shoal shoal; fi
`;

const FISH = `# fish completion for shoal
function __shoal_complete
    set -l words (commandline -opc)
    set -l current (commandline -ct)
    set -l option (string match -r -- '^--[^=]*=' "$current"; or echo '')
    set -l value (string replace -r -- '^--[^=]*=' '' "$current")
    set -l lines ($words[1] __complete -- $words[2..-1] "$current" 2>/dev/null)
    switch "$lines[1]"
        case files
            set lines (__fish_complete_path "$value")
        case directories
            set lines (__fish_complete_directories "$value" '')
        case '*'
            set -e lines[1]
    end
    string join \\n -- $option$lines
end
complete -c shoal -f -a '(__shoal_complete)'
`;

export const COMPLETION_SCRIPTS = { bash: BASH, zsh: ZSH, fish: FISH };
