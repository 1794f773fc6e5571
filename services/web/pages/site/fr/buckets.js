// The French strings of the list of buckets, and of the header of one. Translated by a model.

export default {
  "3 to 63 lower-case letters, digits and hyphens. It cannot be changed later.":
    "De 3 à 63 minuscules, chiffres et traits d’union. Il ne pourra pas être modifié.",
  "A bucket holds files. It has its own members, quota and settings.":
    "Un bucket contient des fichiers. Il a ses propres membres, son quota et ses réglages.",
  "A bucket named “{}” already exists.": "Un bucket nommé « {} » existe déjà.",
  "A new bucket is private. You can share it later.": "Un nouveau bucket est privé. Vous pourrez le partager plus tard.",
  "Bucket": "Bucket",
  "Buckets appear here when their owners share them with you.":
    "Les buckets apparaissent ici quand leurs propriétaires les partagent avec vous.",
  "Create one for each purpose, such as photos or backups. Then upload files here, or with any S3 application.":
    "Créez-en un par usage, par exemple pour les photos ou les sauvegardes. Envoyez-y ensuite des fichiers, ici ou avec une application S3.",
  "Files": "Fichiers",
  "Last change": "Dernière modification",
  "New bucket": "Nouveau bucket",
  "No buckets yet": "Aucun bucket pour l’instant",
  "Password": "Mot de passe",
  "Lower-case letters, digits and single hyphens. It cannot be changed later.":
    "Des minuscules, des chiffres et des traits d’union isolés. Il ne pourra pas être modifié.",
  "Personal buckets need release 0.4 on all nodes. Ask your operator to finish the upgrade.":
    "Les buckets personnels nécessitent la version 0.4 sur tous les nœuds. Demandez à votre opérateur de terminer la mise à niveau.",
  "Members only": "Réservé aux membres",
  "Upgrade needed": "Mise à niveau requise",
  "Private": "Privé",
  "Public": "Public",
  "Public buckets": "Buckets publics",
  "Quota of {}": "Quota de {}",
  "Search buckets": "Rechercher un bucket",
  "Settings": "Réglages",
  "Sharing": "Partage",
  "Site": "Site",
  "Snapshots": "Instantanés",
  "Stored": "Stocké",
  "including deleted files and older versions": "fichiers supprimés et anciennes versions compris",
  "owned by {}": "appartient à {}",
  "{} file": "{} fichier",
  "{} files": "{} fichiers",
};
