import{c as o}from"/assets/chunk-FKLRCD3B.js";import"/assets/chunk-IYIHODFK.js";import"/assets/chunk-AOAXQVSS.js";export{o as SourceDialog};
