// The French text of sentences that arrive without a code. Give a new message a code instead.
// In a key, `{}` stands for a value. The translation copies it with `{}`, or translates it with `{*}`.

/** Sentences that are literals in the node's sources. */
export const LITERAL = {
  // Records in the vault, which nodes of release 0.3 also read and write.
  "is failing: {}": "est défaillant : {*}",
  "has used {} % of its rated endurance": "a consommé {} % de son endurance nominale",
  "is too hot": "est trop chaud",
  "Improve its cooling": "Améliorez son refroidissement",
  "It holds the node's data directory": "Il contient le répertoire de données du nœud",
  "Make sure that a backup or other nodes have the data, and replace the drive":
    "Vérifiez qu’une sauvegarde ou d’autres nœuds ont les données, puis remplacez le disque",
  "Replace the drive, and make a new backup": "Remplacez le disque, puis faites une nouvelle sauvegarde",
  "Run `trousseau disk drain {}` on that node, and replace the drive": "Lancez `trousseau disk drain {}` sur ce nœud, puis remplacez le disque",
  "the backup to {} was interrupted": "la sauvegarde vers {} a été interrompue",
  "the target has no backups": "la destination ne contient aucune sauvegarde",
  "cannot back up to {}: {}": "impossible de sauvegarder vers {} : {*}",
  // Strings in messages between nodes, and in the errors of S3.
  "other nodes cannot reach this one: start it with --mesh [::]:3901 (`mesh` of [cluster] in node.toml)":
    "les autres nœuds ne peuvent pas joindre celui-ci : démarrez-le avec --mesh [::]:3901 (`mesh` de [cluster] dans node.toml)",
  "it is no longer a member": "il n’est plus membre",
  "the node is unreachable: {}": "le nœud est injoignable : {*}",
  "the service is not running": "le service ne tourne pas",
  "the connection is closed": "la connexion est fermée",
  "the connection was closed before the response": "la connexion a été fermée avant la réponse",
  "this node cannot reach a majority of its cluster": "ce nœud ne peut pas joindre la majorité de son cluster",
  "node {}: {}": "nœud {} : {*}",
  "The bucket may hold at most {} objects, older versions included": "Le bucket peut contenir au plus {} objets, anciennes versions comprises",
  "The bucket may hold at most {} bytes, older versions included": "Le bucket peut contenir au plus {} octets, anciennes versions comprises",
  "metadata is unavailable: {}": "les métadonnées sont indisponibles : {*}",
  "no space left for metadata": "il n’y a plus de place pour les métadonnées",
  // Errors of parsers, listeners, disks and installations.
  "it does not respond": "il ne répond pas",
  "{} is not a host name": "{} n’est pas un nom d’hôte",
  "{} is in use": "{} est déjà utilisé",
  "{} is not a valid name: use 1 to {} lower-case letters, digits, '.', '_', '-' and '@', and begin with a letter or a digit":
    "{} n’est pas un nom valide : utilisez de 1 à {} lettres minuscules, chiffres, '.', '_', '-' et '@', et commencez par une lettre ou un chiffre",
};

/** Sentences that the node assembles from several pieces. */
export const COMPOSED = {
  "{} at {}: Connection refused": "{} à {} : connexion refusée",
  "has 1 unreadable sector": "a 1 secteur illisible",
  "has {} unreadable sectors": "a {} secteurs illisibles",
  "has {} reallocated sectors": "a {} secteurs réalloués",
};
