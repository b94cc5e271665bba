import{d as o}from"/assets/chunk-BKS3WOTZ.js";import"/assets/chunk-SZJUZ6UA.js";import"/assets/chunk-4JHXME7K.js";import"/assets/chunk-APYTLKYL.js";export{o as CommitDialog};
