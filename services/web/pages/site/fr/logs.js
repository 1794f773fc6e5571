// The French strings of the page of logs. Translated by a model.

export default {
  "All processes": "Tous les processus",
  "Audit log": "Journal d’audit",
  "Command": "Commande",
  "Denied": "Refusé",
  "Duration": "Durée",
  "Each command that changes something on this node is recorded here.":
    "Chaque commande qui modifie quelque chose sur ce nœud est consignée ici.",
  "Failed": "Échec",
  "Log lines": "Lignes du journal",
  "No changes yet": "Aucune modification pour l’instant",
  "No requests yet": "Aucune requête pour l’instant",
  "Nothing has been logged.": "Rien n’a été consigné.",
  "Pause": "Pause",
  "Process": "Processus",
  "Process logs": "Processus",
  "Request": "Requête",
  "Request {}": "Requête {}",
  "Requests": "Requêtes",
  "Result": "Résultat",
  "Search": "Rechercher",
  "The last requests to S3 and web sites appear here.": "Les dernières requêtes à S3 et aux sites web apparaissent ici.",
  "These are the newest {} of {} entries. Search to find the others.":
    "Voici les {} entrées les plus récentes sur {}. Utilisez la recherche pour trouver les autres.",
  "Time": "Date",
  "User": "Utilisateur",
  "What has happened on {}, newest first.": "Ce qui s’est passé sur {}, du plus récent au plus ancien.",
  "anonymous": "anonyme",
  "browser check, no access to data": "vérification du navigateur, sans accès aux données",
};
